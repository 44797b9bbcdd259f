"""What a server is to this tool, and how it runs."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from load import Answers, Figures, Load
from processes import Processes, free_port

ROOT = Path(__file__).resolve().parents[3]
CACHE = Path(
    os.environ.get("MILLRACE_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "millrace"
)


class Missing(RuntimeError):
    """A program is not there. Says how to get it."""


def find(variable: str, usual: str | Path, remedy: str) -> str:
    """The program that an environment variable names, or else the usual one."""
    program = shutil.which(os.environ.get(variable) or usual)
    if program is None:
        raise Missing(f"no {Path(usual).name}: {remedy}, or name one in {variable}")
    return program


class Server(ABC):
    name: str
    # What its durability is set to, in its own words.
    durability: str

    @abstractmethod
    def program(self) -> str:
        """Where it is, or `Missing`."""

    @abstractmethod
    def commands(self, directory: Path, port: int) -> list[list[str]]:
        """One for each process. They listen on 127.0.0.1 and keep everything in the directory, which is empty."""

    def is_ready(self, port: int) -> bool:
        """Whether it serves, once its port is open."""
        return True

    def prepare(self, port: int, load: Load) -> None:
        """Makes the streams, if they have to be there before the load. Nothing of it is measured."""

    @abstractmethod
    def drive(self, port: int, load: Load) -> Answers:
        """Appends to the streams."""

    def verify(self, port: int, load: Load, answers: Answers) -> None:
        """Fails unless the streams hold what was acknowledged, where `drive` does not check that. Not measured."""

    def version(self) -> str:
        said = subprocess.run([self.program(), "--version"], capture_output=True, text=True, check=True).stdout
        found = re.search(r"\d+\.\d+\.\d+", said)
        return found[0] if found else said.strip()

    def measure(self, load: Load, parent: Path) -> Figures:
        with running(self, parent) as (port, processes):
            # Electric's server briefly holds its whole preallocated log in memory while it starts.
            processes.reset_peak()
            self.prepare(port, load)
            before = processes.cpu_seconds_of_each()
            answers = self.drive(port, load)
            if not processes.started:
                return Figures(**vars(answers))
            each = [seconds - before.get(pid, 0) for pid, seconds in processes.cpu_seconds_of_each().items()]
            cpu = sum(each)
            figures = Figures(
                **vars(answers),
                server_cores=cpu / (load.warm_up + load.duration),
                server_cpu_us=1e6 * cpu / answers.appends,
                busiest_cpu_us=1e6 * max(each) / answers.appends,
                server_peak_mib=processes.peak_mib(),
            )
            self.verify(port, load, answers)
            return figures


@contextmanager
def running(server: Server, parent: Path) -> Iterator[tuple[int, Processes]]:
    """Its port and processes, in a directory of their own that goes with them."""
    with tempfile.TemporaryDirectory(prefix=f"others-{server.name}-", dir=parent) as directory:
        port = free_port()
        processes = Processes(server.commands(Path(directory), port), Path(directory))
        try:
            processes.wait_for(port, server.is_ready)
            yield port, processes
        finally:
            processes.stop()


def run_tool(tool: Callable[[], None]) -> None:
    """As a program of its own, which says in one line what failed."""
    # So that servers end with this, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        tool()
    except RuntimeError as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit(130)
