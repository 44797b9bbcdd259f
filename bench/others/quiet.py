#!/usr/bin/env python3
"""Measures what a quiet stream notices of one that writes all it can, on a local store and on one like S3."""

import argparse
import re
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import s2
from servers import CACHE, run_tool, running

STORES = {"local": "", "like S3": "?shape=standard"}
QUIET = ["--rate", "50", "--in-flight", "500", "--batch-records", "1", "--record-bytes", "256"]
BUSY = ["--in-flight", "64", "--record-bytes", "1KiB"]
PUTS = re.compile(r"^millrace_wal_put_seconds_(sum|count)\{.*\} (\S+)$", re.MULTILINE)
COLUMNS = ["store", "alone: p50 ms", "p99", "beside: p50 ms", "p99", "a chunk's upload ms", "busy MiB/s"]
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


def puts(port: int) -> tuple[float, float]:
    """The seconds that all chunks so far took in the store, and their number."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
        found = PUTS.findall(answer.read().decode())
    seconds, count = (sum(float(value) for name, value in found if name == part) for part in ("sum", "count"))
    return seconds, count


def one_round(shape: str, asked: argparse.Namespace) -> list[float]:
    """The columns behind the first."""
    with running(Millrace(shape), asked.dir) as (port, _), ThreadPoolExecutor() as beside:
        both = [*s2.local(port), "--warm-up", f"{WARM_UP_SECONDS}s", "--duration", f"{asked.seconds}s"]
        alone = s2.append(*both, *QUIET)["append"]["latency"]
        seconds_before, count_before = puts(port)
        busy = beside.submit(s2.append, *both, *BUSY)
        disturbed = s2.append(*both, *QUIET)["append"]["latency"]
        busy_mib_s = busy.result()["append"]["mib_s"]
        seconds, count = puts(port)
    upload_ms = 1000 * (seconds - seconds_before) / (count - count_before)
    return [alone["p50_ms"], alone["p99_ms"], disturbed["p50_ms"], disturbed["p99_ms"], upload_ms, busy_mib_s]


def quiet(asked: argparse.Namespace) -> None:
    asked.dir.mkdir(parents=True, exist_ok=True)
    print(f"| {' | '.join(COLUMNS)} |\n{'|---' * len(COLUMNS)}|", flush=True)
    for store, shape in STORES.items():
        rounds = [one_round(shape, asked) for _ in range(asked.rounds)]
        figures = [f"{median(figure):.1f}" for figure in zip(*rounds, strict=True)]
        print(f"| {' | '.join([store, *figures])} |", flush=True)


if __name__ == "__main__":
    run_tool(lambda: quiet(arguments()))
