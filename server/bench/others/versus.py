#!/usr/bin/env python3
"""Measures Millrace and `s2 lite` in turns, and prints the tables that docs/internals/benchmarks.md has of that."""

import argparse
import sys
from pathlib import Path
from statistics import median
from typing import Any

from s2 import Millrace, S2Lite, local, report
from servers import CACHE, run_tool, running
from table import print_markdown

LOADS = {
    "small": [
        "append --streams 100 --batch-records 1 --record-bytes 256 --rate 1000",
        "tail --streams 20 --readers 2 --batch-records 1 --record-bytes 200 --rate 400",
        "tail --streams 4 --readers 3 --batch-records 16 --record-bytes 1KiB --rate-bytes 8MiB",
        "append --streams 100 --batch-records 1 --record-bytes 256 --in-flight 8",
    ],
    "large": [
        "append --record-bytes 1KiB --batch-records 64",
        "append --record-bytes 8KiB --batch-records 16",
        "catch-up --record-bytes 1KiB --batch-records 64 --preload 128MiB",
        "catch-up --record-bytes 8KiB --batch-records 16 --preload 256MiB",
    ],
    "ciphers": [
        f"{workload} --record-bytes {size} --cipher {cipher}"
        for workload in ("append", "catch-up")
        for size in ("1KiB", "64KiB")
        for cipher in ("aegis-256", "aes-256-gcm")
    ],
}
COLUMNS = ["command", "CPU ÷ lite's", "CPU", "records/s", "p50 ms", "p99 ms", "peak MiB"]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("loads", nargs="?", choices=LOADS, default="small", help="(default: small)")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each load on each server (default: 5)")
    parser.add_argument("--seconds", type=float, default=5, help="measured time of a run (default: 5)")
    parser.add_argument("--dir", type=Path, default=CACHE, help=f"on the disk to be measured (default: {CACHE})")
    return parser.parse_args()


def figures(endpoint: dict[str, Any]) -> list[float]:
    """Medians, for the columns from CPU on."""
    rounds = []
    for measured in endpoint["rounds"]:
        flow, server = measured["catch_up"] or measured["append"], measured["server"]
        latencies = [flow["latency"]["p50_ms"], flow["latency"]["p99_ms"]]
        rounds.append([server["cpu_s_per_gib"], flow["records_s"], *latencies, server["peak_bytes"] / 2**20])
    return [median(figure) for figure in zip(*rounds, strict=True)]


def shown(figure: float) -> str:
    return f"{figure:,.0f}" if figure >= 10 else f"{figure:.2f}"


def row(load: str, asked: argparse.Namespace) -> list[str]:
    with running(Millrace(), asked.dir) as (port, millrace), running(S2Lite(), asked.dir) as (other, lite):
        endpoints = [*local(port), "--versus", f"http://127.0.0.1:{other}"]
        pids = ["--server-pid", str(millrace.started[0].pid), "--versus-pid", str(lite.started[0].pid)]
        times = [] if load.startswith("catch-up") else ["--warm-up", "1s", "--duration", f"{asked.seconds}s"]
        measured = report(*load.split(), *endpoints, *pids, *times, "--rounds", str(asked.rounds))
    ours, theirs = map(figures, measured["endpoints"])
    both = [f"{shown(our)} ({shown(their)})" for our, their in zip(ours, theirs, strict=True)]
    return [f"`{load}`", shown(ours[0] / theirs[0]), *both]


def versus(asked: argparse.Namespace) -> None:
    asked.dir.mkdir(parents=True, exist_ok=True)
    print(f"Medians of {asked.rounds} rounds, lite's in brackets. CPU is in seconds per GiB.\n", file=sys.stderr)
    print_markdown(COLUMNS, (row(load, asked) for load in LOADS[asked.loads]))


if __name__ == "__main__":
    run_tool(lambda: versus(arguments()))
