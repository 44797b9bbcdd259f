"""Redis: a key with a stream for each stream, appended to with XADD."""

import re
import socket
from pathlib import Path

from load import BODY, Answers, Load
from programs import find
from servers import Server
from wire import Connection, ask, drive

ADDED = re.compile(rb"\$\d+\r\n\d+-\d+\r\n")


def command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def append(stream: int) -> bytes:
    return command(b"XADD", b"stream-%03d" % stream, b"*", b"d", BODY)


class Redis(Server):
    name = "redis"
    durability = "appendfsync always"
    # It syncs once for all that it reads in one turn. That is most with about so many connections.
    connections = 10

    def program(self) -> str:
        return find("REDIS_SERVER", "redis-server", "redis")

    def command(self, directory: Path, port: int) -> list[str]:
        # Snapshots add nothing to a log that is synced.
        log = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        return [self.program(), "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), *log]

    def drive(self, port: int, load: Load) -> Answers:
        count = min(self.connections, load.streams)
        shares = [range(load.streams)[first::count] for first in range(count)]
        return drive([Connection(port, {stream: append(stream) for stream in share}, ADDED) for share in shares], load)

    def verify(self, port: int, load: Load, answers: Answers) -> None:
        with socket.create_connection(("127.0.0.1", port)) as server:
            for stream in range(load.streams):
                request = command(b"XRANGE", b"stream-%03d" % stream, b"-", b"+") + command(b"PING")
                self.compare_counts(ask(server, request, b"+PONG\r\n").count(BODY), answers.by_stream[stream])
