"""The interface of a server under test, and how one is started."""

import re
import shutil
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from http_client import FAILURES
from load import Answers, Load
from processes import Process, free_port, wait_until
from programs import output
from report import progress


class Server:
    name: str
    # Its durability setting, in its own terms.
    durability = "default"
    # If there are several, they are the children of the process that `command` starts.
    nodes = 1
    start_seconds = 120

    def program(self) -> str:
        """Installs or builds the program if necessary."""
        raise NotImplementedError

    def command(self, directory: Path, port: int) -> list[str]:
        """Listens on this port of 127.0.0.1 and keeps its data in the directory."""
        raise NotImplementedError

    def is_ready(self, port: int) -> bool:
        """Called once its port is open."""
        return True

    def prepare(self, port: int, load: Load) -> None:
        """Creates the streams, if they must exist before the load. Not measured."""

    def drive(self, port: int, load: Load) -> Answers:
        """Appends to the streams."""
        raise NotImplementedError

    def verify(self, port: int, load: Load, answers: Answers) -> None:
        """Reads every record back, and fails unless they are those that were acknowledged. Not measured."""
        raise NotImplementedError

    def compare_counts(self, read: int, acknowledged: int) -> None:
        if read != acknowledged:
            raise RuntimeError(f"{self.name}: {read:,} intact records after {acknowledged:,} acknowledged appends")

    def version(self) -> str:
        text = output(self.program(), "--version")
        found = re.search(r"\d+\.\d+\.\d+", text)
        return found[0] if found else text.strip()


class Instance(Process):
    """The process of a server. Its port may be changed between starts."""

    def __init__(self, server: Server, directory: Path) -> None:
        super().__init__(server.name, directory, [])
        self.server, self.port = server, free_port()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def start(self) -> None:
        """Returns once it serves."""
        self.spawn()
        self.wait_until_ready()

    def spawn(self) -> None:
        self.command = self.server.command(self.directory, self.port)
        super().start()

    def wait_until_ready(self) -> None:
        wait_until(f"{self.name} serves", self.is_ready, [self], self.server.start_seconds)

    def is_ready(self) -> bool:
        with suppress(*FAILURES):
            socket.create_connection(("127.0.0.1", self.port)).close()
            return self.server.is_ready(self.port)
        return False


@contextmanager
def scratch(name: str, parent: Path) -> Iterator[Path]:
    """A new directory, which is removed afterwards unless the run failed."""
    directory, failed = Path(tempfile.mkdtemp(prefix=f"bench-{name}-", dir=parent)), False
    try:
        yield directory
    except Exception:
        failed = True
        progress(f"data and logs are kept in {directory}")
        raise
    finally:
        if not failed:
            shutil.rmtree(directory)


@contextmanager
def unstarted(server: Server, parent: Path) -> Iterator[Instance]:
    """An instance in an empty directory, which is stopped afterwards."""
    server.program()
    with scratch(server.name, parent) as directory:
        instance = Instance(server, directory)
        try:
            yield instance
        finally:
            instance.stop()


@contextmanager
def running(server: Server, parent: Path) -> Iterator[Instance]:
    with unstarted(server, parent) as instance:
        instance.start()
        yield instance
