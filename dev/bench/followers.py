"""Many followers of one stream, each on a connection of its own, and what they cost while nothing is appended."""

import json
import re
import resource
import select
import socket
import time
from argparse import ArgumentParser, Namespace
from contextlib import ExitStack
from pathlib import Path

import posts
import redis
import s2
import wrk
from load import Load
from options import Benchmark, add_number, add_servers, at_least
from report import Row, Table, in_turns
from servers import Server, running
from wire import PATIENCE_SECONDS

# Each record has its number in this form, so that one client can follow in any protocol.
NUMBER = re.compile(rb"#(\d{8})#")
NUMBER_BYTES = 10
# More connections at once would overflow a server's accept queue.
CONNECTED_AT_ONCE = 100
# Millrace and Redis take 10,000 by default, which leaves none for the writer.
CONNECTIONS_MAX = 15_000
# Until an allocator has returned what it no longer needs.
SETTLE_SECONDS = 3


def body(number: int) -> str:
    return f"#{number:08}#".ljust(200, "x")


class Followed(Server):
    """Its records are numbered from 1."""

    def create_stream(self, port: int) -> None:
        """Creates the stream, unless its first append does."""

    def append_request(self, port: int, number: int) -> bytes:
        raise NotImplementedError

    def follow_request(self, port: int, after: int) -> bytes:
        """What a follower sends once it has this record, or at first with 0. Empty if it need not ask again."""
        raise NotImplementedError


class Events(Followed, posts.PostServer):
    """Followed through server-sent events."""

    query = "?offset=-1&live=sse"

    def create_stream(self, port: int) -> None:
        self.create(port, Load("", warm_up=0, duration=0, streams=1, in_flight=1))

    def append_request(self, port: int, number: int) -> bytes:
        content = self.append.body.replace(posts.RECORD, json.dumps({"body": body(number)}))
        return "0".join(
            wrk.Request("POST", self.append.path, self.append.headers, content).around_number(port)
        ).encode()

    def follow_request(self, port: int, after: int) -> bytes:
        request = wrk.Request(
            "GET", self.append.path + self.query, self.append.headers | {"accept": "text/event-stream"}
        )
        return b"" if after else "0".join(request.around_number(port)).encode()


class Roomy(s2.Millrace):
    def command(self, directory: Path, port: int) -> list[str]:
        return [*super().command(directory, port), "--connections-max", str(CONNECTIONS_MAX)]


class Millrace(Events, posts.Millrace, Roomy):
    query = "?seq_num=0"


class MillraceDurable(Events, posts.MillraceDurable, Roomy):
    pass


class Electric(Events, posts.Electric):
    pass


class Redis(Followed, redis.Redis):
    def command(self, directory: Path, port: int) -> list[str]:
        return [*super().command(directory, port), "--maxclients", str(CONNECTIONS_MAX)]

    def append_request(self, port: int, number: int) -> bytes:
        return redis.command(b"XADD", b"followed", b"%d-0" % number, b"d", body(number).encode())

    def follow_request(self, port: int, after: int) -> bytes:
        return redis.command(b"XREAD", b"BLOCK", b"0", b"STREAMS", b"followed", b"%d-0" % after)


SERVERS: list[Followed] = [Millrace(), MillraceDurable(), Electric(), Redis()]


class Followers:
    """Fails unless each follower gets each record once, in order."""

    def __init__(self, server: Followed, port: int, cleanup: ExitStack) -> None:
        self.server, self.port, self.cleanup = server, port, cleanup
        self.readable = cleanup.enter_context(select.epoll())
        # By file descriptor: the socket, its last record, and the bytes that may begin the number of the next.
        self.states: dict[int, tuple[socket.socket, int, bytes]] = {}
        # The record's number and the time, for each record at each follower.
        self.arrivals: list[tuple[int, float]] = []

    def connect(self) -> socket.socket:
        return self.cleanup.enter_context(socket.create_connection(("127.0.0.1", self.port), PATIENCE_SECONDS))

    def add(self) -> None:
        connection = self.connect()
        connection.sendall(self.server.follow_request(self.port, 0))
        connection.setblocking(False)
        self.states[connection.fileno()] = (connection, 0, b"")
        self.readable.register(connection, select.EPOLLIN)

    def receive(self, seconds: float) -> None:
        """Takes what has arrived, or waits at most this long for something."""
        for descriptor, _ in self.readable.poll(seconds, 256):
            connection, last, rest = self.states[descriptor]
            if not (arrived := connection.recv(65536)):
                raise RuntimeError(f"{self.server.name} closed a follower's connection after {rest!r}")
            numbers, now = NUMBER.findall(rest := rest + arrived), time.perf_counter()
            for number in numbers:
                if int(number) != (last := last + 1):
                    raise RuntimeError(f"{self.server.name} sent record {int(number)} instead of {last}")
                self.arrivals.append((last, now))
            if numbers and (request := self.server.follow_request(self.port, last)):
                connection.send(request)
            self.states[descriptor] = (connection, last, rest[1 - NUMBER_BYTES :])

    def wait_for(self, number: int) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while missing := number * len(self.states) - len(self.arrivals):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.server.name}: {missing:,} records did not reach their followers")
            self.receive(1)


def measure(server: Followed, count: int, rate: int, options: Namespace) -> Row:
    with running(server, options.dir) as instance, ExitStack() as cleanup:
        time.sleep(SETTLE_SECONDS)
        idle = instance.heap_mib()
        server.create_stream(instance.port)
        followers = Followers(server, instance.port, cleanup)
        writer = followers.connect()
        writer.sendall(server.append_request(instance.port, 1))
        writer.recv(65536)
        for added in range(1, count + 1):
            followers.add()
            if added % CONNECTED_AT_ONCE == 0 or added == count:
                followers.wait_for(1)
        time.sleep(SETTLE_SECONDS)
        waiting = instance.heap_mib()

        before, start, appends = instance.cpu_seconds(), time.perf_counter(), max(1, round(rate * options.seconds))
        due = {2 + index: start + index / rate for index in range(appends)}
        for number, at in due.items():
            while (left := at - time.perf_counter()) > 0:
                followers.receive(left)
            writer.sendall(server.append_request(instance.port, number))
        followers.wait_for(1 + appends)
        cpu = instance.cpu_seconds() - before
        delays = sorted(at - due[number] for number, at in followers.arrivals[count:])
    return {
        "delivery p50 ms": 1000 * delays[len(delays) // 2],
        "delivery p99 ms": 1000 * delays[len(delays) * 99 // 100],
        "CPU µs/delivery": 1e6 * cpu / len(delays),
        "KiB/idle follower": 1024 * (waiting - idle) / count,
        "idle heap MiB": idle,
    }


def add_options(parser: ArgumentParser) -> None:
    add_servers(parser, SERVERS)
    add_number(parser, "--seconds", 5, "measured time of a run; Durable Streams responses last a minute", minimum=0.1)
    names, text = ("FOLLOWERS", "RATE"), "with appends a second; can be repeated (default: 1000 20, and 10000 2)"
    parser.add_argument("--load", nargs=2, type=at_least(1), action="append", metavar=names, help=text)


def run(options: Namespace) -> list[Table]:
    # The servers inherit it.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    servers = [server for server in SERVERS if server.name in options.servers]
    servers += [Millrace(options.earlier)] if options.earlier else []
    table = Table()
    for count, rate in options.load or [(1000, 20), (10_000, 2)]:
        for server in in_turns(servers, options.rounds):
            load = f"{count:,} followers, {rate} appends a second"
            table.add({"load": load, "server": server.name, **measure(server, count, rate, options)})
    return [table]


BENCHMARK = Benchmark("followers", "1,000 and 10,000 followers, beside Electric and Redis", add_options, run, rounds=5)
