"""How a benchmark declares itself and its command-line options."""

import math
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from programs import CACHE
from report import Table
from servers import Server


@dataclass(frozen=True)
class Benchmark:
    name: str
    summary: str
    add_options: Callable[[ArgumentParser], None]
    run: Callable[[Namespace], list[Table]]
    rounds: int = 1


def at_least(minimum: float) -> Callable[[str], float]:
    """An argparse type. It accepts only integers if the minimum is an int."""

    def number(text: str) -> float:
        value = type(minimum)(text)
        if not minimum <= value < math.inf:
            raise ArgumentTypeError(f"must be at least {minimum:g} (got {text})")
        return value

    return number


def add_number(parser: ArgumentParser, flag: str, default: float, text: str, minimum: float = 1) -> None:
    parser.add_argument(flag, type=at_least(minimum), default=default, metavar="N", help=f"{text} (default: {default})")


def add_earlier(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--earlier", metavar="PROGRAM|COMMIT", help="also measure this Millrace; a commit is built once"
    )


def add_servers(parser: ArgumentParser, servers: Sequence[Server], has_earlier: bool = True) -> None:
    names = [server.name for server in servers]
    text = f"any of {', '.join(names)} (default: all)"
    parser.add_argument("--servers", nargs="+", choices=names, default=names, metavar="NAME", help=text)
    if has_earlier:
        add_earlier(parser)


def add_common(parser: ArgumentParser, rounds: int) -> None:
    add_number(parser, "--rounds", rounds, "runs on each server; the tables show medians")
    parser.add_argument("--dir", type=directory, default=str(CACHE), help=f"on the disk to measure (default: {CACHE})")
    parser.add_argument("--json", type=json_target, metavar="FILE", help="write every run; - is standard output")


def directory(text: str) -> Path:
    """Absolute, because each server runs in a working directory of its own."""
    path = Path(text).resolve()
    if path.exists() and not path.is_dir():
        raise ArgumentTypeError(f"must be a directory (got {text!r})")
    return path


def json_target(text: str) -> str:
    """Fails now instead of after the measurement."""
    if text != "-" and (Path(text).is_dir() or not Path(text).parent.is_dir()):
        raise ArgumentTypeError(f"must be a file in an existing directory (got {text!r})")
    return text
