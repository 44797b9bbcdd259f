"""Counts the S3 requests of one channel: Standard and Express, under load and idle."""

import time
from argparse import ArgumentParser, Namespace
from collections import Counter
from pathlib import Path

from options import Benchmark, add_number
from report import Row, Table, in_turns, progress
from s2 import Millrace, bench
from s3 import Delay, s3_server, store_url
from servers import running

CLASSES = ["standard", "express"]
# Deletes are free.
BILLED = {"writes/s": ["PUT", "POST"], "lists/s": ["LIST"], "reads/s": ["GET", "HEAD"]}
LOADS = {
    "10 records a second": "--batch-records=1 --record-bytes=256 --rate=10",
    "1,000 records a second": "--batch-records=1 --record-bytes=256 --rate=1000",
    "16 MiB a second": "--batch-records=16 --record-bytes=8192 --rate=2048",
}


class MillraceOnS3(Millrace):
    """One node with one channel of each class."""

    def __init__(self, standard_port: int, express_port: int) -> None:
        super().__init__()
        self.standard_port, self.express_port = standard_port, express_port

    def command(self, directory: Path, port: int) -> list[str]:
        store = store_url(self.standard_port, directory.name)
        zones = [store_url(self.express_port, f"{directory.name}-{zone}") for zone in (1, 2, 3)]
        return [*super().command(directory, port), "--store", store, "--express", ",".join(zones)]


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--seconds", 60, "time of each load")
    add_number(parser, "--settle", 150, "seconds before the idle count, for the streams to become dormant", minimum=0)
    parser.add_argument("--only", choices=LOADS, help="run only this load, on Standard")


def append(port: int, load: str, storage_class: str, seconds: int) -> None:
    times = ["--warm-up=0s", f"--duration={seconds}s"]
    bench(port, "append", "--streams=100", *LOADS[load].split(), f"--storage-class={storage_class}", *times)


def rates(load: str, storage_class: str, requests: Counter[str], cpu_seconds: float, seconds: int) -> Row:
    figures = {name: sum(requests[method] for method in methods) / seconds for name, methods in BILLED.items()}
    return {"load": load, "class": storage_class, **figures, "CPU %": 100 * cpu_seconds / seconds}


def run(options: Namespace) -> list[Table]:
    table = Table()
    with (
        s3_server(options.dir) as bucket,
        running(Delay(bucket, "standard"), options.dir) as standard,
        running(Delay(bucket, "express"), options.dir) as express,
    ):
        server = MillraceOnS3(standard.port, express.port)
        for load in [options.only] if options.only else LOADS:
            for storage_class in in_turns(CLASSES[:1] if options.only else CLASSES, options.rounds):
                with running(server, options.dir) as node:
                    before, cpu_before = bucket.requests(), node.cpu_seconds()
                    append(node.port, load, storage_class, options.seconds)
                    cpu = node.cpu_seconds() - cpu_before
                    table.add(rates(load, storage_class, bucket.requests() - before, cpu, options.seconds))
        if options.only:
            return [table]
        with running(server, options.dir) as node:
            for storage_class in CLASSES:
                append(node.port, "1,000 records a second", storage_class, 1)
            progress(f"waiting {options.settle} s for the node to become idle")
            time.sleep(options.settle)
            before, cpu_before = bucket.requests(), node.cpu_seconds()
            time.sleep(options.seconds)
            cpu = node.cpu_seconds() - cpu_before
            table.add(rates("none", "both", bucket.requests() - before, cpu, options.seconds))
    return [table]


BENCHMARK = Benchmark("store-requests", "billable S3 requests of one channel", add_options, run)
