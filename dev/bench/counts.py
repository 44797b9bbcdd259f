"""Instructions and allocations per operation, counted by Callgrind, and the counts of metadata_counts.py."""

import re
import time
from argparse import ArgumentParser, Namespace
from pathlib import Path

import metadata_counts
import posts
import wrk
from load import Load
from options import Benchmark, add_number
from programs import find, output
from report import Table
from servers import Server, running

# The calls of jemalloc's functions that allocate or resize.
ALLOCATIONS = re.compile(r"^cfn=_rjem_(?:malloc|mallocx|calloc|realloc|rallocx)\ncalls=(\d+)", re.MULTILINE)
INSTRUCTIONS = re.compile(r"^totals: (\d+)", re.MULTILINE)
WARM_UP_REQUESTS = 100
# A name, the server, its streams, and the most allocations. Each limit is a tenth above the measured count.
# Instructions have none, because they depend on the compiler, the profile and the processor.
OPERATIONS: list[tuple[str, posts.PostServer, int, int]] = [
    ("POST", posts.Millrace(), 1, 70),
    ("POST, Durable Streams", posts.MillraceDurable(), 1, 79),
    ("POST that creates its stream", posts.Millrace(), wrk.UNLIMITED, 420),
]


class Counted(Server):
    """A server under Callgrind."""

    def __init__(self, server: posts.PostServer) -> None:
        self.server, self.name = server, server.name

    def program(self) -> str:
        return find("VALGRIND", "valgrind", "valgrind")

    def command(self, directory: Path, port: int) -> list[str]:
        options = ["--tool=callgrind", "--compress-strings=no", "--callgrind-out-file=counts", "--instr-atstart=no"]
        return [self.program(), *options, *self.server.command(directory, port), "--flush-interval=1h"]

    def is_ready(self, port: int) -> bool:
        return self.server.is_ready(port)


def measure(server: posts.PostServer, streams: int, options: Namespace) -> tuple[float, float]:
    """Instructions and allocations per request. Each is sent alone, so it has its own chunk on any machine."""
    with running(Counted(server), options.dir) as node:

        def tell(*words: str) -> None:
            output(find("VGDB", "vgdb", "valgrind"), f"--pid={node.pid}", *words)

        def send(first: int, count: int) -> None:
            wrk.send(node.port, server.append, connections=1, streams=streams, first=first, count=count)

        server.create(node.port, Load("", warm_up=0, duration=0, streams=1, in_flight=1))
        send(0, WARM_UP_REQUESTS)
        tell("instrumentation", "on")
        start = time.monotonic()
        send(WARM_UP_REQUESTS, options.requests)
        tell("dump")
        # Background work grows with time, so it is counted for as long again, and subtracted.
        time.sleep(time.monotonic() - start)
        tell("dump")
        loaded, idle = ((node.directory / f"counts.{dump}").read_text() for dump in (1, 2))
    instructions, allocations = (
        sum(map(int, each.findall(loaded))) - sum(map(int, each.findall(idle))) for each in (INSTRUCTIONS, ALLOCATIONS)
    )
    if not allocations:
        raise RuntimeError(f"{server.name}: found no allocations; the program needs jemalloc and its symbols")
    return instructions / options.requests, allocations / options.requests


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--requests", 300, "counted requests of each kind")
    parser.add_argument("--only", choices=["allocations", "metadata"], help="run one part; metadata needs no Callgrind")


def run(options: Namespace) -> list[Table]:
    table, metadata = Table(), Table()
    for _ in range(options.rounds):
        for name, server, streams, most in OPERATIONS if options.only != "metadata" else []:
            instructions, allocations = measure(server, streams, options)
            table.add({"operation": name, "instructions": instructions, "allocations": allocations, "limit": most})
            if allocations > most:
                raise RuntimeError(f"{name} takes {allocations:.1f} allocations, and the limit in counts.py is {most}")
        if options.only != "allocations":
            metadata_counts.measure(options.dir, metadata)
    return [table, metadata]


BENCHMARK = Benchmark("counts", "allocations per request, and Raft entries and rows per stream", add_options, run)
