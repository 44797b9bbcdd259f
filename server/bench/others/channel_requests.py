#!/usr/bin/env python3
"""Counts the S3 requests of one channel: Standard and Express, under load and idle."""

import argparse
import time
from collections import Counter
from pathlib import Path

from s3_requests import BILLED, BUCKET, LOADS, Bucket, Load, Millrace, appended, s3_server
from servers import CACHE, run_tool, running

CLASSES = ["standard", "express"]
TRICKLE = Load("10 records of 256 B a second", batch_records=1, record_bytes=256, records_a_second=10)
# Until the last records are flushed, their chunks deleted and their streams dormant, with default settings.
SETTLES_SECONDS = 150


class WithExpress(Millrace):
    """One node with one channel of each class."""

    def __init__(self, bucket: Bucket, settings: list[str]) -> None:
        super().__init__(bucket)
        self.express, self.settings = f"http://127.0.0.1:{bucket.express_port}", settings

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        zones = [f"s3://{BUCKET}/{directory.name}-{zone}?endpoint={self.express}" for zone in (1, 2, 3)]
        return [[*super().commands(directory, port)[0], "--express", ",".join(zones), *self.settings]]


def show(storage_class: str, load: str, made: Counter[str], seconds: int) -> None:
    rates = "".join(f"{made[method] / seconds:9.2f}" for method in BILLED)
    print(f"{storage_class:10}{load:40}{rates}", flush=True)


def count() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=60, help="time of each load (default: 60)")
    parser.add_argument("settings", nargs="*", help="after --, further arguments for `millrace server`")
    arguments = parser.parse_args()
    seconds: int = arguments.seconds
    if seconds < 1:
        parser.error(f"--seconds must be at least 1 (got {seconds})")
    print(f"{'requests a second':50}" + "".join(f"{method:>9}" for method in BILLED))
    with s3_server() as bucket:
        server = WithExpress(bucket, arguments.settings)
        for storage_class in CLASSES:
            for load in [TRICKLE, *LOADS]:
                with running(server, CACHE) as (port, _):
                    before = bucket.requests()
                    appended(load, port, seconds, f"--storage-class={storage_class}")
                    show(storage_class, load.name, bucket.requests() - before, seconds)
        with running(server, CACHE) as (port, _):
            for storage_class in CLASSES:
                appended(LOADS[0], port, 1, f"--storage-class={storage_class}")
            time.sleep(SETTLES_SECONDS)
            before = bucket.requests()
            time.sleep(seconds)
            show("both", "idle", bucket.requests() - before, seconds)


if __name__ == "__main__":
    run_tool(count)
