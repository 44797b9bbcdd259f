"""What the clients themselves take: both against something that acknowledges at once and stores nothing. And what a
server takes that does nothing but sync.

As a program it is that something for the wire client: `floor.py PORT`.
"""

import selectors
import socket
import subprocess
import sys
from pathlib import Path

import redis
import s2
from load import Answers, Load
from servers import Server, find

ANSWER = b"$15\r\n0000000000000-0\r\n"


class Floor(Server):
    durability = "none"

    def version(self) -> str:
        return "-"


class BenchFloor(Floor):
    name = "floor-bench"

    def program(self) -> str:
        return s2.millrace()

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        return []

    def drive(self, port: int, load: Load) -> Answers:
        return s2.bench(load, "--null-sink")


class WireFloor(Floor, redis.Redis):
    name = "floor-wire"

    def program(self) -> str:
        return sys.executable

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        return [[self.program(), __file__, str(port)]]


class SyncFloor(Floor, redis.Redis):
    name = "floor-sync"
    durability = "fdatasync"
    connections = 1

    def program(self) -> str:
        return find("CC", "cc", "install a C compiler")

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        built = directory / "floor"
        subprocess.run([self.program(), "-O2", "-o", built, Path(__file__).with_suffix(".c")], check=True)
        return [[str(built), str(port), str(len(redis.append(0))), ANSWER.decode()]]


def answer(port: int) -> None:
    """Takes any bytes for appends, which are all of one length."""
    length = len(redis.append(0))
    selector = selectors.DefaultSelector()
    listener = socket.create_server(("127.0.0.1", port), backlog=1024)
    selector.register(listener, selectors.EVENT_READ, 0)
    while True:
        for key, _ in selector.select():
            if key.fileobj is listener:
                selector.register(listener.accept()[0], selectors.EVENT_READ, 0)
                continue
            client = key.fileobj
            assert isinstance(client, socket.socket)
            received = client.recv(65536)
            if not received:
                selector.unregister(client)
                client.close()
                continue
            appends, rest = divmod(key.data + len(received), length)
            selector.modify(client, selectors.EVENT_READ, rest)
            client.sendall(ANSWER * appends)


if __name__ == "__main__":
    answer(int(sys.argv[1]))
