"""Frontends join, are killed and leave while streams are created and read through them, and what they cost a leader."""

import itertools
import json
import random
import re
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from statistics import median
from threading import Event

import nodes
from http_client import FAILURES, Client
from options import Benchmark, add_number, at_least
from posts import S2_HEADERS
from programs import find, output
from report import Row, Table, in_turns, progress
from servers import Instance, running, unstarted

TRAFFIC_PAUSE = 0.02
# Every node reports its usage within this time.
USAGE_SECONDS = 65
MAX_WAIT = 600


class Cluster:
    """Three voters and their frontends. Only the leader has channels."""

    def __init__(self, options: Namespace, cleanup: ExitStack) -> None:
        self.options, self.cleanup, self.server = options, cleanup, nodes.Member()
        self.leader = cleanup.enter_context(running(self.server, options.dir))
        for number in (2, 3):
            voter = nodes.Member(f"--node-id={number}", "--channels=0", leader=self.leader)
            nodes.add_member(self.leader, cleanup.enter_context(unstarted(voter, options.dir)), number, "--promote")
        self.frontends: list[Instance] = []
        # The streams of the background traffic are numbered after those of the load.
        self.numbers = itertools.count(options.streams)
        self.acknowledged: list[int] = []
        self.slowest = 0.0
        nodes.prepare_basin(self.leader)

    def serving(self) -> list[Instance]:
        return self.frontends.copy() or [self.leader]

    def join(self) -> float:
        started, member = time.monotonic(), nodes.Member("--role=frontend", leader=self.leader)
        self.frontends.append(self.cleanup.enter_context(running(member, self.options.dir)))
        return time.monotonic() - started

    def leave(self) -> float:
        started, frontend = time.monotonic(), self.frontends.pop()
        frontend.stop()
        frontend.wait()
        return time.monotonic() - started

    def create_and_read(self, done: Event) -> None:
        """A request may fail only if its frontend was ended meanwhile."""
        append = self.server.append
        while not done.wait(TRAFFIC_PAUSE):
            started, stream, node = time.monotonic(), next(self.numbers), random.choice(self.serving())
            try:
                Client(node.port, S2_HEADERS).ok("POST", append.path.format(stream), json.loads(append.body))
                self.acknowledged.append(stream)
                node = random.choice(self.serving())
                self.server.read_back(node.port, [(stream, 1)])
                self.slowest = max(self.slowest, time.monotonic() - started)
            except (RuntimeError, *FAILURES):
                if node in [self.leader, *self.frontends]:
                    raise

    @contextmanager
    def traffic(self) -> Iterator[None]:
        with ThreadPoolExecutor() as pool:
            done = Event()
            client = pool.submit(self.create_and_read, done)
            try:
                yield
            finally:
                done.set()
            client.result()
        self.server.read_back(self.leader.port, ((stream, 1) for stream in self.acknowledged))

    def sent(self) -> dict[str, int]:
        """The bytes that the leader has sent on each of its open connections."""
        sockets = output(find("SS", "ss", "netns"), "-tinpO")
        found = re.findall(rf"(\S+) +(\S+) +users:.*pid={self.leader.pid},.* bytes_sent:(\d+)", sockets)
        return {f"{local} {peer}": int(count) for local, peer, count in found}

    def sent_since(self, before: dict[str, int]) -> int:
        return sum(count - before.get(connection, 0) for connection, count in self.sent().items())

    def idle(self) -> Row:
        nodes.wait_until("all streams are dormant", lambda: nodes.is_dormant(self.leader), MAX_WAIT)
        time.sleep(USAGE_SECONDS)
        sent, seconds = self.sent(), self.options.idle_seconds
        row = nodes.measure_idle(self.leader, seconds)
        return row | {"idle sent B/s": self.sent_since(sent) / seconds, "idle heap MiB": self.leader.heap_mib()}

    def load(self) -> Row:
        serving, streams = self.serving(), self.options.streams
        bounds = [streams * at // len(serving) for at in range(len(serving) + 1)]
        shares = list(map(range, bounds, bounds[1:]))
        connections = itertools.repeat(max(1, self.options.connections // len(serving)))
        sent, cpu = self.sent(), self.leader.cpu_seconds()
        with ThreadPoolExecutor(len(serving)) as pool:
            seconds = max(each.seconds for each in pool.map(nodes.create_streams, serving, shares, connections))
        row: Row = {
            "new streams/s": streams / seconds,
            "CPU µs/stream": 1e6 * (self.leader.cpu_seconds() - cpu) / streams,
            "sent B/stream": self.sent_since(sent) / streams,
            "peak MiB": self.leader.peak_mib(),
        }
        for node, share in zip(serving, shares[1:] + shares[:1], strict=True):
            self.server.read_back(node.port, ((stream, 1) for stream in share))
        return row


def measure(cluster: Cluster, count: int, costs: Table, changes: Table) -> None:
    progress(f"starting {count} frontends")
    with cluster.traffic():
        joins = [cluster.join() for _ in range(count)]
    costs.add({"frontends": str(count), **cluster.idle(), **cluster.load()})
    if not count:
        return
    heap, killed = median(frontend.heap_mib() for frontend in cluster.frontends), max(1, count // 3)
    with cluster.traffic():
        for _ in range(killed):
            cluster.frontends.pop(0).kill()
        replacements = [cluster.join() for _ in range(killed)]
        leaves = [cluster.leave() for _ in range(count)]
    row: Row = {"frontends": str(count), "frontend heap MiB": heap}
    for name, seconds in {"join": joins, "replace": replacements, "leave": leaves}.items():
        row |= {f"{name} p50 s": median(seconds), f"{name} max s": max(seconds)}
    changes.add(row | {"streams meanwhile": len(cluster.acknowledged), "slowest stream s": cluster.slowest})


def add_options(parser: ArgumentParser) -> None:
    text = "each number gets a fresh cluster (default: 0 1 10 30)"
    parser.add_argument("--frontends", nargs="+", type=at_least(0), default=[0, 1, 10, 30], metavar="N", help=text)
    add_number(parser, "--streams", 30_000, "streams of the measured load")
    add_number(parser, "--connections", 240, "requests in flight, over all frontends")
    add_number(parser, "--idle-seconds", 60, "measured idle time")


def run(options: Namespace) -> list[Table]:
    costs, changes = Table(), Table()
    for count in in_turns(options.frontends, options.rounds):
        with ExitStack() as cleanup:
            measure(Cluster(options, cleanup), count, costs, changes)
    return [costs, changes]


BENCHMARK = Benchmark("frontends", "up to 30 frontends join, are killed and leave under load", add_options, run)
