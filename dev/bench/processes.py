"""Starts, awaits, measures and ends a process together with its descendants.

The power cut tests and the monitoring test use it too, so it needs only the standard library.
"""

import itertools
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

TICKS = os.sysconf("SC_CLK_TCK")
STOP_SECONDS = 20
# Below the ephemeral range. A cluster also takes the ports after its first, and the S3 server those 10,000 higher.
PORTS = itertools.cycle(random.sample(range(10_000, 20_000, 10), k=1000))


def free_port() -> int:
    for port in itertools.islice(PORTS, 1000):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise RuntimeError("no port is free")


class Process:
    """Runs in a directory and logs there. It can be started again after it has ended."""

    child: subprocess.Popen[bytes] | None = None

    def __init__(self, name: str, directory: Path, command: list[str], env: dict[str, str] | None = None) -> None:
        self.name, self.directory, self.command, self.env = name, directory, command, env
        self.log = directory / f"{name}.log"

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                self.command, cwd=self.directory, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    @property
    def pid(self) -> int:
        assert self.child is not None
        return self.child.pid

    def is_running(self) -> bool:
        return self.child is not None and self.child.poll() is None

    def wait(self) -> None:
        """Fails unless it ends successfully."""
        if not self.child or self.child.wait() != 0:
            raise RuntimeError(f"{self.name} failed:\n{self.output()[-3000:]}")

    def kill(self) -> None:
        if self.child and self.is_running():
            for pid in self.pids():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.child.wait()

    def stop(self) -> None:
        """Kills it if a graceful stop takes too long or is interrupted."""
        try:
            if self.child:
                self.child.terminate()
                with suppress(subprocess.TimeoutExpired):
                    self.child.wait(STOP_SECONDS)
        finally:
            self.kill()

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def pids(self) -> list[int]:
        """Its own and those of its descendants."""
        numbers = [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit()]
        parents = {pid: int(stat[1]) for pid in numbers if (stat := _stat(pid))}
        found = [self.pid]
        for parent in found:
            found += [child for child, its_parent in parents.items() if its_parent == parent]
        return found

    def cpu_seconds(self) -> float:
        """User and system time so far, including that of children that have ended."""
        return sum(int(ticks) for pid in self.pids() for ticks in _stat(pid)[11:15]) / TICKS

    def written_bytes(self) -> int:
        """To files on a disk, in whole pages."""
        return sum(_field(pid, "io", "write_bytes:") for pid in self.pids())

    def peak_mib(self) -> float:
        return sum(map(peak_mib, self.pids()))

    def heap_mib(self) -> float:
        """Anonymous resident memory, which excludes the pages of the program's file."""
        return sum(_status_mib(pid, "RssAnon:") for pid in self.pids())

    def reset_peak(self) -> None:
        for pid in self.pids():
            with suppress(FileNotFoundError, ProcessLookupError):
                Path(f"/proc/{pid}/clear_refs").write_text("5")


class ExitedError(RuntimeError):
    """A process ended while something waited for it."""


def wait_until(
    what: str, holds: Callable[[], object], processes: Iterable[Process], seconds: float, pause: float = 0.05
) -> None:
    """Raises ExitedError or TimeoutError, with the ends of the logs."""
    deadline, processes = time.monotonic() + seconds, list(processes)
    while not holds():
        for process in processes:
            if not process.is_running():
                raise ExitedError(f"{process.name} exited before {what}:\n{process.output()[-3000:]}")
        if time.monotonic() > deadline:
            raise TimeoutError("\n".join([f"waiting until {what}", *(it.output()[-3000:] for it in processes)]))
        time.sleep(pause)


def stolen_seconds() -> float:
    """How long the cores of this virtual machine have waited for their host so far."""
    return int(Path("/proc/stat").read_text().split()[8]) / TICKS


def peak_mib(pid: int) -> float:
    """The peak resident memory of one process; 0 once it has ended."""
    return _status_mib(pid, "VmHWM:")


def _status_mib(pid: int, field: str) -> float:
    return _field(pid, "status", field) / 1024


def _field(pid: int, file: str, field: str) -> int:
    lines = _proc(pid, file).splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith(field))


def _stat(pid: int) -> list[str]:
    """The fields after the name, which may contain anything."""
    return _proc(pid, "stat").rpartition(")")[2].split()


def _proc(pid: int, file: str) -> str:
    """Empty if the process has ended."""
    try:
        return Path(f"/proc/{pid}/{file}").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return ""
