"""The processes of one server: their start, what they use, their end."""

import os
import random
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

TICKS = os.sysconf("SC_CLK_TCK")
START_SECONDS = 60
STOP_SECONDS = 20
# Below those that Linux gives to connections, and with room between them: a cluster takes further ports near its first.
PORTS = iter(random.sample(range(10_000, 30_000, 10), k=2000))


def free_port() -> int:
    for port in PORTS:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise RuntimeError("no port is free")


class Processes:
    """One process for each command, and whatever they start themselves."""

    def __init__(self, commands: list[list[str]], directory: Path) -> None:
        self.log = directory / "log"
        self.started: list[subprocess.Popen[bytes]] = []
        with self.log.open("ab") as log:
            for command in commands:
                self.started.append(subprocess.Popen(command, cwd=directory, stdout=log, stderr=log))

    def wait_for(self, port: int, is_ready: Callable[[int], bool]) -> None:
        """Returns once somebody listens there and is ready."""
        if not self.started:
            return
        give_up = time.monotonic() + START_SECONDS
        while time.monotonic() < give_up and all(process.poll() is None for process in self.started):
            try:
                socket.create_connection(("127.0.0.1", port)).close()
                if is_ready(port):
                    return
            except ConnectionRefusedError:
                pass
            time.sleep(0.05)
        raise RuntimeError(f"the server does not start:\n{self.log.read_text(errors='replace')[-2000:]}")

    def ids(self) -> list[int]:
        """All that live, children after their parents."""
        numbers = [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit()]
        parents = {pid: int(stat[1]) for pid in numbers if (stat := _stat(pid))}
        found = [process.pid for process in self.started]
        for parent in found:
            found += [child for child, its_parent in parents.items() if its_parent == parent]
        return found

    def cpu_seconds_of_each(self) -> dict[int, float]:
        """User and system time so far, with that of children that have ended."""
        return {pid: sum(map(int, _stat(pid)[11:15])) / TICKS for pid in self.ids()}

    def cpu_seconds(self) -> float:
        return sum(self.cpu_seconds_of_each().values())

    def peak_mib(self) -> float:
        """The largest resident memory that each has had, added up."""
        lines = [line for pid in self.ids() for line in _proc(pid, "status").splitlines()]
        return sum(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) / 1024

    def reset_peak(self) -> None:
        """Makes `peak_mib` count from now."""
        for pid in self.ids():
            with suppress(FileNotFoundError, ProcessLookupError):
                Path(f"/proc/{pid}/clear_refs").write_text("5")

    def stop(self) -> None:
        for process in self.started:
            process.terminate()
        for process in self.started:
            try:
                process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def _stat(pid: int) -> list[str]:
    """The fields behind the name, which may hold anything."""
    return _proc(pid, "stat").rpartition(")")[2].split()


def _proc(pid: int, file: str) -> str:
    """Empty if the process has ended."""
    try:
        return Path(f"/proc/{pid}/{file}").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return ""
