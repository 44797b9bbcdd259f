#!/usr/bin/env python3
"""Measures small appends on Millrace and on what else one might take for them. README.md says what the columns mean."""

import argparse
import json
import os
import sys
from dataclasses import asdict, fields
from pathlib import Path
from statistics import median
from typing import Any

from floor import BenchFloor, SyncFloor, WireFloor
from load import Figures, Load
from nats import Nats
from redis import Redis
from s2 import Millrace, MillraceOfThree, S2Lite
from servers import CACHE, Missing, Server, run_tool
from synced import waits_for_sync
from table import Row, render
from ursula import UrsulaOfThree

ALONE: list[Server] = [Millrace(), S2Lite(), Nats(), Redis(), SyncFloor(), BenchFloor(), WireFloor()]
SERVERS = [*ALONE, MillraceOfThree(), UrsulaOfThree()]


def arguments() -> argparse.Namespace:
    names = [server.name for server in SERVERS]
    alone = [server.name for server in ALONE]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--servers", nargs="+", choices=names, default=alone, metavar="NAME", help=", ".join(names))
    parser.add_argument("--rounds", type=int, default=3, help="runs of each load on each server (default: 3)")
    parser.add_argument("--seconds", type=float, default=10, help="measured time of a run (default: 10)")
    parser.add_argument("--warm-up", type=float, default=3, help="seconds before that (default: 3)")
    parser.add_argument("--dir", type=Path, default=CACHE, help=f"on the disk to be measured (default: {CACHE})")
    parser.add_argument("--json", metavar="FILE", help="write every run; - is standard output")
    return parser.parse_args()


def medians(runs: list[Figures]) -> Figures:
    """Of each figure by itself."""
    values: dict[str, Any] = {}
    for field in fields(Figures):
        each = [getattr(run, field.name) for run in runs]
        values[field.name] = None if None in each else median(each)
    return Figures(**values)


def compare(asked: argparse.Namespace) -> None:
    loads = [
        Load("1,000 appends a second", asked.warm_up, asked.seconds, rate=1000),
        Load("8 under way on each stream", asked.warm_up, asked.seconds),
    ]
    servers = [server for server in SERVERS if server.name in asked.servers]
    in_turns(servers, loads, asked)


def in_turns(servers: list[Server], loads: list[Load], asked: argparse.Namespace) -> None:
    """Runs each load on each server and prints the results. Uses the options --rounds, --dir and --json."""
    asked.dir.mkdir(parents=True, exist_ok=True)
    try:
        versions = {server: server.version() for server in servers}
    except Missing as missing:
        raise Missing(f"{missing}. --servers leaves it out") from None
    print("checking that each server syncs before it acknowledges", file=sys.stderr)
    synced = {server: waits_for_sync(server, asked.dir) for server in servers}

    runs: dict[tuple[Load, Server], list[Figures]] = {(load, server): [] for load in loads for server in servers}
    for round_number in range(asked.rounds):
        for load in loads:
            # There and back, so that none always follows the same one.
            for server in servers if round_number % 2 == 0 else reversed(servers):
                figures = server.measure(load, asked.dir)
                runs[load, server].append(figures)
                run = f"round {round_number + 1}/{asked.rounds}, {load.name}"
                print(f"{run}: {server.name} {figures.records_s:,.0f} records/s", file=sys.stderr)

    rows = [
        Row(load.name, server.name, versions[server], server.durability, synced[server], medians(each), each)
        for (load, server), each in runs.items()
    ]
    print(render(rows), file=sys.stderr if asked.json == "-" else sys.stdout)
    if asked.json:
        write_json([asdict(row) for row in rows], asked.json)


def write_json(rows: list[dict[str, Any]], target: str) -> None:
    """To a file, or to standard output if the target is -."""
    machine = {"cores": os.cpu_count(), "kernel": os.uname().release}
    written = json.dumps(machine | {"rows": rows}, indent=2)
    if target == "-":
        print(written)
    else:
        Path(target).write_text(written + "\n")


if __name__ == "__main__":
    run_tool(lambda: compare(arguments()))
