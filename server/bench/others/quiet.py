#!/usr/bin/env python3
"""Measures what a quiet stream notices of one that writes all it can, on a local store and on one like S3."""

import argparse
import re
import urllib.request
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from statistics import median

import s2
from servers import CACHE, run_tool, running
from table import print_markdown

STORES = {"local": "", "like S3": "?shape=standard"}
QUIET = ["--rate", "50", "--in-flight", "500", "--batch-records", "1", "--record-bytes", "256"]
BUSY = ["--in-flight", "64", "--record-bytes", "1KiB"]
PUTS = re.compile(r'^millrace_wal_put_seconds_(?:sum\{|bucket\{le="([^"]+)").*\} (\S+)$', re.MULTILINE)
COLUMNS = ["store", "alone: p50 ms", "p99", "beside: p50 ms", "p99", "a chunk's upload: mean ms", "p99", "busy MiB/s"]
WARM_UP_SECONDS = 2


class Millrace(s2.Millrace):
    def __init__(self, shape: str) -> None:
        self.shape = shape

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        return [[*super().commands(directory, port)[0], "--store", f"file://{directory}/store{self.shape}"]]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="runs on each store (default: 3)")
    parser.add_argument("--seconds", type=float, default=10, help="measured time of a run (default: 10)")
    parser.add_argument("--dir", type=Path, default=CACHE, help=f"on the disk to be measured (default: {CACHE})")
    return parser.parse_args()


def metrics(port: int) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
        text: str = answer.read().decode()
        return text


def uploads(before: str, after: str) -> list[float]:
    """Mean and p99 in ms of the chunks between two readings of the metrics. Within a bucket they count as evenly spread."""
    grown: dict[str, float] = defaultdict(float)
    for sign, text in [(-1, before), (1, after)]:
        for bound, value in PUTS.findall(text):
            grown[bound] += sign * float(value)
    seconds = grown.pop("")
    buckets = [(0.0, 0.0), *sorted((float(bound), count) for bound, count in grown.items())]
    rank = 0.99 * grown["+Inf"]
    (low, below), (high, up_to) = next(pair for pair in pairwise(buckets) if pair[1][1] >= rank)
    return [1000 * seconds / grown["+Inf"], 1000 * (low + (high - low) * (rank - below) / (up_to - below))]


def alone(load: list[str]) -> list[float]:
    latency = s2.append(*load, *QUIET)["append"]["latency"]
    return [latency["p50_ms"], latency["p99_ms"]]


def beside(port: int, load: list[str]) -> list[float]:
    """The columns from `beside` on."""
    before = metrics(port)
    with ThreadPoolExecutor() as pool:
        busy = pool.submit(s2.append, *load, *BUSY)
        latencies = alone(load)
        busy_mib_s = busy.result()["append"]["mib_s"]
    return [*latencies, *uploads(before, metrics(port)), busy_mib_s]


def row(store: str, port: int, asked: argparse.Namespace) -> list[str]:
    load = [*s2.local(port), "--warm-up", f"{WARM_UP_SECONDS}s", "--duration", f"{asked.seconds}s"]
    undisturbed = [alone(load) for _ in range(asked.rounds)]
    disturbed = [beside(port, load) for _ in range(asked.rounds)]
    figures = [*zip(*undisturbed, strict=True), *zip(*disturbed, strict=True)]
    return [store, *(f"{median(figure):.1f}" for figure in figures)]


def quiet(asked: argparse.Namespace) -> None:
    asked.dir.mkdir(parents=True, exist_ok=True)
    # Nothing is deleted before the end: for seconds after a gigabyte is, a disk may hold up any sync by 100 ms.
    with ExitStack() as servers:
        ports = {
            store: servers.enter_context(running(Millrace(shape), asked.dir))[0] for store, shape in STORES.items()
        }
        print_markdown(COLUMNS, (row(store, port, asked) for store, port in ports.items()))


if __name__ == "__main__":
    run_tool(lambda: quiet(arguments()))
