"""A new stream with each POST, and then what it costs to operate a node with all those streams."""

import random
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import nodes
from nodes import ENTRIES, Member, Node, footprint, metric, operate, wait_until
from options import Benchmark, add_earlier, add_number
from programs import output
from report import Row, Table, in_turns, progress
from servers import Instance, running, unstarted

# A node that applies no more metadata entries than this in more than a housekeeping-interval has recorded all usage.
QUIET_SECONDS = 70
QUIET_ENTRIES = 3
READS_PER_REPORT = 20_000


def create(node: Instance, numbers: range, connections: int) -> Row:
    cpu, written = node.cpu_seconds(), node.written_bytes()
    sent = nodes.create_streams(node, numbers, connections)
    return {
        "server": node.name,
        "streams": f"{numbers.stop:,}",
        "new streams/s": sent.requests / sent.seconds,
        "p50 ms": sent.p50_ms,
        "p99 ms": sent.p99_ms,
        "CPU µs/stream": 1e6 * (node.cpu_seconds() - cpu) / sent.requests,
        "written B/stream": (node.written_bytes() - written) / sent.requests,
        **footprint(node),
    }


@dataclass
class Loaded:
    """A node after the load. Each phase adds rows to the table."""

    server: Node
    node: Instance
    streams: int
    options: Namespace
    table: Table

    @contextmanager
    def timed(self, phase: str, node: Instance) -> Iterator[Row]:
        """Yields a row for further figures."""
        progress(f"{phase}…")
        started, more = time.monotonic(), Row()
        yield more
        labels: Row = {"server": node.name, "streams": f"{self.streams:,}", "phase": phase}
        self.table.add(labels | {"seconds": time.monotonic() - started} | footprint(node) | more)

    def verify(self, node: Instance, copy: str) -> None:
        with self.timed(f"list {copy}", node):
            if (listed := nodes.count_streams(node)) != self.streams:
                raise RuntimeError(f"{node.name}: {listed:,} streams exist after {self.streams:,} were acknowledged")
        sample = random.Random(self.options.seed).sample(range(self.streams), min(self.options.sample, self.streams))
        with self.timed(f"read {len(sample):,} of {copy}", node):
            for at in range(0, len(sample), READS_PER_REPORT):
                progress(f"{len(sample) - at:,} streams left to read")
                self.server.read_back(node.port, ((stream, 1) for stream in sample[at : at + READS_PER_REPORT]))

    def restart(self) -> None:
        self.node.kill()
        with self.timed("restart after a kill", self.node):
            self.node.start()
            self.server.read_back(self.node.port, [(self.streams - 1, 1)])

    def idle(self) -> None:
        def is_quiet() -> bool:
            before = metric(self.node, ENTRIES)
            time.sleep(QUIET_SECONDS)
            return metric(self.node, ENTRIES) - before <= QUIET_ENTRIES

        with self.timed("become idle", self.node):
            wait_until("all streams are dormant", lambda: nodes.is_dormant(self.node), self.options.max_wait)
            wait_until("all usage is recorded", is_quiet, self.options.max_wait)
        with self.timed("idle", self.node) as row:
            row |= nodes.measure_idle(self.node, self.options.idle_seconds)

    def read(self) -> None:
        self.verify(self.node, "the original")

    def backup(self) -> None:
        with unstarted(Node(release=self.server.release), self.options.dir) as copy:
            target = copy.directory / "backup"
            with self.timed("backup", self.node) as row:
                operate(self.node, "backup", "create", f"--to=file://{target}")
                row["backup MiB"] = nodes.disk_mib(target)
            with self.timed("restore and start", copy):
                output(self.server.program(), "restore", f"--from=file://{target}", f"--data-dir={copy.directory}/data")
                copy.start()
            self.verify(copy, "the restored copy")

    def join(self) -> None:
        # Not a cluster from the start, because only a standalone node writes its chunks to a local log.
        self.node.stop()
        self.node.server = Member(release=self.server.release)
        self.node.start()
        member = Member("--node-id=2", "--channels=0", release=self.server.release, leader=self.node)
        with unstarted(member, self.options.dir) as new:
            with self.timed("join", new):
                nodes.add_member(self.node, new, 2)
                member.read_back(new.port, [(0, 1), (self.streams - 1, 1)])
            operate(self.node, "cluster", "remove", "2")

    def delete(self) -> None:
        with self.timed("delete the basin", self.node):
            nodes.delete_basin(self.node, self.options.max_wait)


PHASES = [Loaded.restart, Loaded.idle, Loaded.read, Loaded.backup, Loaded.join, Loaded.delete]


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 1_000_000, "streams to create")
    add_number(parser, "--step", 100_000, "streams per row of the table")
    add_number(parser, "--connections", 256, "requests in flight")
    names = [phase.__name__ for phase in PHASES]
    text = f"all, or any of {', '.join(names)}, which run in this order (default: idle read)"
    choices = ["all", *names]
    parser.add_argument("--then", nargs="*", choices=choices, default=["idle", "read"], metavar="PHASE", help=text)
    add_number(parser, "--idle-seconds", 120, "measured idle time")
    add_number(parser, "--sample", 100_000, "streams to read back")
    add_number(parser, "--seed", 1, "selects the sample", minimum=0)
    add_number(parser, "--max-wait", 6 * 3600, "seconds for the server to become idle, or to purge the basin")
    add_earlier(parser)


def run(options: Namespace) -> list[Table]:
    phases = [phase for phase in PHASES if {"all", phase.__name__} & set(options.then)]
    servers = [Node(), *([Node(release=options.earlier)] if options.earlier else [])]
    steps, afterwards = Table(), Table()
    for server in in_turns(servers, options.rounds):
        with running(server, options.dir) as node:
            nodes.prepare_basin(node)
            for first in range(0, options.streams, options.step):
                steps.add(create(node, range(first, min(first + options.step, options.streams)), options.connections))
            for phase in phases:
                phase(Loaded(server, node, options.streams, options, afterwards))
        # The smaller idle figure comes from a server of its own: a pause would let the larger run work off its backlog.
        if Loaded.idle in phases and options.step < options.streams:
            with running(server, options.dir) as node:
                nodes.prepare_basin(node)
                create(node, range(options.step), options.connections)
                Loaded(server, node, options.step, options, afterwards).idle()
    return [steps, afterwards]


BENCHMARK = Benchmark("churn", "a new stream with each POST, then restart, idle CPU, backup and more", add_options, run)
