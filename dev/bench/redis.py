"""Redis: a key with a stream for each stream, appended to with XADD."""

import os
import re
from pathlib import Path

from load import BODY_BYTES, Answers, Load
from programs import find
from servers import Server
from wire import Connection, drive

ADDED = re.compile(rb"\$\d+\r\n\d+-\d+\r\n")


def append(stream: int) -> bytes:
    words = [b"XADD", b"stream-%03d" % stream, b"*", b"d", os.urandom(BODY_BYTES)]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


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
