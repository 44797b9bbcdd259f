"""Benchmarks that need the clusters and Rust clients of `millrace-jepsen measure`, which reports rows as JSON."""

import json
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from contextlib import ExitStack
from subprocess import PIPE, Popen

from options import Benchmark, add_earlier, add_number
from programs import jepsen
from report import Table, in_turns
from s2 import Millrace
from s3 import s3_server, store_url
from servers import scratch


def run(options: Namespace, *arguments: str) -> list[Table]:
    harness = jepsen()
    servers = [Millrace(), *([Millrace(options.earlier)] if options.earlier else [])]
    # Rows with the same columns share a table.
    tables: defaultdict[tuple[str, ...], Table] = defaultdict(Table)
    for server in in_turns(servers, options.rounds):
        command = [harness, "measure", *arguments, "--millrace", server.program()]
        with scratch(options.benchmark, options.dir) as directory, ExitStack() as cleanup:
            child = cleanup.enter_context(Popen([*command, "--dir", directory / "cluster"], stdout=PIPE))
            # On SIGTERM it stops its nodes.
            cleanup.callback(child.terminate)
            report, _ = child.communicate()
            if child.returncode:
                raise RuntimeError(f"millrace-jepsen ended with status {child.returncode}")
        for row in json.loads(report):
            figures = dict(row["figures"])
            tables[tuple(figures)].add({"server": server.name, "measurement": row["name"], **figures})
    return list(tables.values())


def replica_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 20_000, "streams to create, flush and delete")
    add_earlier(parser)


def replica(options: Namespace) -> list[Table]:
    return run(options, "replica", f"--streams={options.streams}")


def restart_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 100_000, "dormant streams")
    add_earlier(parser)


def restart(options: Namespace) -> list[Table]:
    with s3_server(options.dir) as bucket:
        return run(options, "restart", f"--streams={options.streams}", f"--store={store_url(bucket.port, 'cell')}")


def backup_options(parser: ArgumentParser) -> None:
    add_number(parser, "--mib", 1024, "MiB of records; the disk needs three times as much")
    add_earlier(parser)


def backup(options: Namespace) -> list[Table]:
    return run(options, "backup", f"--mib={options.mib}")


def moves_options(parser: ArgumentParser) -> None:
    add_number(parser, "--times", 100, "moves to attempt")
    add_number(parser, "--rate", 20, "MiB/s that the moving stream writes", minimum=0.1)
    add_number(parser, "--neighbor-rate", 4, "MiB/s that the other streams of each channel write", minimum=0.1)
    add_earlier(parser)


def moves(options: Namespace) -> list[Table]:
    rates = [f"--rate={options.rate}", f"--neighbor-rate={options.neighbor_rate}"]
    return run(options, "hot-moves", f"--times={options.times}", *rates, "--shape=standard")


BENCHMARKS = [
    Benchmark("replica", "the cost of a stream to each replica of the metadata", replica_options, replica),
    Benchmark("restart", "restarts of a node that keeps its metadata in S3", restart_options, restart),
    Benchmark("backup", "rate and memory of a backup, and its effect on appends", backup_options, backup),
    Benchmark("moves", "pauses of a fast writer whose stream moves between channels", moves_options, moves),
]
