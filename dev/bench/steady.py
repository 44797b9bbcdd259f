"""Streams are created at a fixed rate and end at the same rate, so disk and memory should level off."""

import time
from argparse import ArgumentParser, Namespace

import nodes
from options import Benchmark, add_number
from report import Table
from servers import running


def add_options(parser: ArgumentParser) -> None:
    text = "retention with delete-on-empty, or a Stream-TTL (default: retention)"
    parser.add_argument("--ending", choices=["retention", "ttl"], default="retention", help=text)
    add_number(parser, "--rate", 1000, "new streams per second")
    add_number(parser, "--lifetime", 120, "seconds of the retention or TTL")
    add_number(parser, "--period", 60, "seconds per row of the table")
    add_number(parser, "--periods", 30, "rows of the table")
    add_number(parser, "--connections", 64, "requests in flight")


def measure(options: Namespace, table: Table) -> None:
    with running(nodes.Node(), options.dir) as node:
        request = nodes.prepare_basin(node, options.ending, options.lifetime)
        started, created = time.monotonic(), 0
        for _ in range(options.periods):
            began, cpu = time.monotonic(), node.cpu_seconds()
            for _ in range(options.period):
                nodes.create_streams(node, range(created, created + options.rate), options.connections, request)
                created += options.rate
                time.sleep(max(0, started + created / options.rate - time.monotonic()))
            existing, seconds = nodes.count_streams(node), time.monotonic() - began
            table.add(
                {
                    "created": f"{created:,}",
                    "existing": existing,
                    "new streams/s": options.rate * options.period / seconds,
                    "cores": (node.cpu_seconds() - cpu) / seconds,
                    **nodes.footprint(node),
                }
            )


def run(options: Namespace) -> list[Table]:
    table = Table()
    for _ in range(options.rounds):
        measure(options, table)
    return [table]


BENCHMARK = Benchmark("steady", "disk and memory while streams begin and end at the same rate", add_options, run)
