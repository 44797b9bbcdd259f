"""Command-line options that unary.py and churn.py share."""

import argparse
import math
from collections.abc import Callable
from pathlib import Path

from servers import CACHE


def at_least(minimum: float, kind: type[float] | type[int]) -> Callable[[str], float]:
    """An argparse type."""

    def number(text: str) -> float:
        value = kind(text)
        if not minimum <= value < math.inf:
            raise argparse.ArgumentTypeError(f"must be at least {minimum} (got {text})")
        return value

    return number


def directory(text: str) -> Path:
    """Absolute, because each server runs in a working directory of its own."""
    path = Path(text).resolve()
    if path.exists() and not path.is_dir():
        raise argparse.ArgumentTypeError(f"must be a directory (got {text!r})")
    return path


def json_target(text: str) -> str:
    """Fails now instead of after the measurement."""
    if text != "-" and (Path(text).is_dir() or not Path(text).parent.is_dir()):
        raise argparse.ArgumentTypeError(f"must be a file in an existing directory (got {text!r})")
    return text


def add_common(parser: argparse.ArgumentParser, rounds: int) -> None:
    add = parser.add_argument
    add("--earlier", metavar="PROGRAM|COMMIT", help="also measure this earlier Millrace; a commit is built once")
    add("--rounds", type=at_least(1, int), default=rounds, help=f"runs on each server (default: {rounds})")
    add("--dir", type=directory, default=CACHE, help=f"a directory on the disk to measure (default: {CACHE})")
    add("--json", type=json_target, metavar="FILE", help="write every run; - is standard output")
