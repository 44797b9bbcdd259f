#!/usr/bin/env python3
"""Counts what one of 1,000 small appends a second asks of the kernel. It needs `perf`, and the right to use it."""

import argparse
import os
import signal
import subprocess
from pathlib import Path

from compare import ALONE, SERVERS
from load import Load
from servers import CACHE, Server, find, run_tool, running
from table import print_markdown

EVENTS = ["raw_syscalls:sys_enter", "context-switches"]
COLUMNS = ["server", "system calls", "context switches", "disk flushes", "CPU µs"]
# In the statistics of a block device.
FLUSHES_FIELD = 15


def arguments() -> argparse.Namespace:
    names = [server.name for server in SERVERS]
    usual = [server.name for server in ALONE if server.durability != "none"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--servers", nargs="+", choices=names, default=usual, metavar="NAME", help=", ".join(names))
    parser.add_argument("--seconds", type=float, default=10, help="time of a run (default: 10)")
    parser.add_argument("--dir", type=Path, default=CACHE, help=f"on the disk to be measured (default: {CACHE})")
    return parser.parse_args()


def flushes(directory: Path) -> int:
    """Of the whole disk, whoever asked for them."""
    number = directory.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if not device.exists():
        raise RuntimeError(f"{directory} is not on a block device: name another with --dir")
    disk = device.parent if (device / "partition").exists() else device
    return int((disk / "stat").read_text().split()[FLUSHES_FIELD])


def counted(server: Server, asked: argparse.Namespace) -> list[float]:
    """The columns behind the first."""
    load = Load("", warm_up=0, duration=asked.seconds, rate=1000)
    perf = find("PERF", "perf", "install Debian's package linux-perf")
    with running(server, asked.dir) as (port, processes):
        server.prepare(port, load)
        watched = ",".join(map(str, processes.ids()))
        command = [perf, "stat", "-x", ",", "-e", ",".join(EVENTS), "-p", watched]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as counter:
            try:
                flushes_before, cpu_before = flushes(asked.dir), processes.cpu_seconds()
                appends = server.drive(port, load).appends
                totals = [flushes(asked.dir) - flushes_before, 1e6 * (processes.cpu_seconds() - cpu_before)]
            finally:
                counter.send_signal(signal.SIGINT)
            said = counter.communicate()[1]
    events = [int(count) for line in said.splitlines() if (count := line.partition(",")[0]).isdigit()]
    if len(events) != len(EVENTS):
        raise RuntimeError(f"perf has not counted:\n{said}")
    return [total / appends for total in events + totals]


def per_append(asked: argparse.Namespace) -> None:
    asked.dir.mkdir(parents=True, exist_ok=True)
    servers = [server for server in SERVERS if server.name in asked.servers]
    rows = ([server.name, *(f"{figure:.1f}" for figure in counted(server, asked))] for server in servers)
    print_markdown(COLUMNS, rows)


if __name__ == "__main__":
    run_tool(lambda: per_append(arguments()))
