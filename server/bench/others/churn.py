#!/usr/bin/env python3
"""Measures Millrace with a new stream for each POST, and its idle CPU once those streams are dormant. See README.md."""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from dataclasses import asdict, dataclass
from statistics import median
from typing import Any

import wrk
from compare import write_json
from options import add_common, at_least
from posts import S2_HEADERS, Earlier, Millrace, call, connect
from processes import Processes
from servers import run_tool, running
from table import print_markdown

# For a release that cannot report its active streams: twice the default idle-timeout.
UNCONFIRMED_WAIT_SECONDS = 120
PROGRESS_SECONDS = 10
# A node that applies no more metadata entries than this in more than a housekeeping-interval has noted all storage.
QUIET_SECONDS = 70
QUIET_ENTRIES = 3
TAILS_CHECKED = 1000
STEP_COLUMNS = ["server", "streams", "new streams/s", "p50 ms", "p99 ms", "CPU µs/stream", "peak MiB"]
IDLE_COLUMNS = ["server", "streams", "state", "reached after s", "idle CPU, % of a core"]


@dataclass(frozen=True)
class Step:
    # Created so far, including those of this step.
    streams: int
    streams_s: float
    p50_ms: float
    p99_ms: float
    server_cpu_us: float
    server_peak_mib: float


@dataclass(frozen=True)
class Idle:
    streams: int
    state: str
    reached_after_s: float
    cpu_percent: float


@dataclass(frozen=True)
class Run:
    steps: list[Step]
    idle: list[Idle]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add, count, seconds = parser.add_argument, at_least(1, int), at_least(0, float)
    add("--streams", type=count, default=1_000_000, help="streams to create (default: 1000000)")
    add("--step", type=count, default=100_000, help="streams per row of the table (default: 100000)")
    add("--connections", type=count, default=256, help="requests in flight (default: 256)")
    add("--expire", type=count, metavar="SECONDS", help="retention and delete_on_empty age (default: streams stay)")
    add("--idle-seconds", type=seconds, default=120, help="measured idle time; 0 skips it (default: 120)")
    add("--max-wait", type=seconds, default=1800, help="seconds for streams to go dormant or away (default: 1800)")
    add_common(parser, rounds=1)
    return parser.parse_args()


class Progress:
    def __init__(self, label: str) -> None:
        self.label = label
        self.last = time.monotonic()

    def say(self, text: str) -> None:
        self.last = time.monotonic()
        print(f"{self.label}: {text}", file=sys.stderr)

    def sometimes(self, text: str) -> None:
        if time.monotonic() - self.last >= PROGRESS_SECONDS:
            self.say(text)


@dataclass(frozen=True)
class Node:
    """A running server, and the phases of a run on it."""

    server: Millrace
    port: int
    processes: Processes
    asked: argparse.Namespace
    progress: Progress

    def create(self, first: int, end: int) -> Step:
        cpu_before = self.processes.cpu_seconds()
        sent = wrk.send(
            self.port,
            self.server.append,
            connections=self.asked.connections,
            streams=end,
            first=first,
            count=end - first,
            progress=lambda sent: self.progress.sometimes(f"{first + sent:,} streams"),
        )
        cpu_us = 1e6 * (self.processes.cpu_seconds() - cpu_before) / sent.requests
        step = Step(end, sent.requests / sent.seconds, sent.p50_ms, sent.p99_ms, cpu_us, self.processes.peak_mib())
        self.progress.say(f"{end:,} streams, {step.streams_s:,.0f}/s, p99 {step.p99_ms:,.0f} ms")
        return step

    def idle(self, streams: int) -> Idle:
        started = time.monotonic()
        state = self.settle()
        self.wait_until_none("noted in usage", self.is_applying)
        reached = time.monotonic()
        cpu_before = self.processes.cpu_seconds()
        self.sleep(self.asked.idle_seconds, "measuring idle CPU")
        percent = 100 * (self.processes.cpu_seconds() - cpu_before) / (time.monotonic() - reached)
        self.progress.say(f"{streams:,} streams {state}, idle CPU {percent:.2f} %")
        return Idle(streams, state, reached - started, percent)

    def settle(self) -> str:
        """Waits for the streams' final state, and names it."""
        if self.asked.expire:
            self.wait_until_none("deleted", lambda: len(self.page("", limit=1)["streams"]))
            return "deleted"
        try:
            self.active_streams()
        except RuntimeError:
            if not isinstance(self.server, Earlier):
                raise
            self.sleep(UNCONFIRMED_WAIT_SECONDS, "this release cannot report its active streams; waiting")
            return "presumed dormant"
        self.wait_until_none("dormant", self.active_streams)
        return "dormant"

    def wait_until_none(self, state: str, remaining: Callable[[], int]) -> None:
        started = time.monotonic()
        while remaining():
            waited = time.monotonic() - started
            if waited > self.asked.max_wait:
                raise RuntimeError(f"{self.server.name}: not all streams are {state} after {waited:.0f} s (--max-wait)")
            self.progress.sometimes(f"waiting until all streams are {state}, {waited:.0f} s so far")
            time.sleep(1)

    def sleep(self, seconds: float, reason: str) -> None:
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            self.progress.say(f"{reason}, {left:.0f} s left")
            time.sleep(min(left, 3 * PROGRESS_SECONDS))

    def is_applying(self) -> bool:
        before = self.applied_entries()
        time.sleep(QUIET_SECONDS)
        return self.applied_entries() - before > QUIET_ENTRIES

    def applied_entries(self) -> float:
        """Always 0 for a release without this metric."""
        with connect(self.port) as connection:
            _, body = call(connection, "GET", "/metrics", {})
        lines = body.decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("millrace_raft_apply_entries_total"))

    def active_streams(self) -> int:
        data = self.processes.log.with_name("data")
        command = [self.server.program(), "cluster", "channels", "--data-dir", str(data), "--json"]
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode:
            raise RuntimeError(f"millrace cluster channels failed:\n{done.stderr[-2000:]}")
        return sum(int(channel["open_streams"]) for channel in json.loads(done.stdout))

    def page(self, after: str, limit: int = 1000) -> dict[str, Any]:
        with connect(self.port) as connection:
            _, body = call(connection, "GET", f"/v1/streams?limit={limit}&start_after={after}", S2_HEADERS)
        page: dict[str, Any] = json.loads(body)
        return page

    def verify(self, streams: int) -> None:
        """Counts the streams, and checks a sample of their tails. Expiring streams must all be gone instead."""
        if self.asked.expire:
            self.settle()
            return
        page = self.page("")
        listed = len(page["streams"])
        while page["has_more"]:
            page = self.page(page["streams"][-1]["name"])
            listed += len(page["streams"])
            self.progress.sometimes(f"verifying, {listed:,} streams listed")
        if listed != streams:
            raise RuntimeError(f"{self.server.name}: {listed:,} streams exist after {streams:,} were acknowledged")
        sample = range(0, streams, max(1, streams // TAILS_CHECKED))
        self.server.check_tails(self.port, ((stream, 1) for stream in sample))


def fill(server: Millrace, streams: int, asked: argparse.Namespace, progress: Progress) -> Run:
    """Creates the streams on a fresh server without a pause, then leaves it idle."""
    expiry = {"retention_policy": {"age": asked.expire}, "delete_on_empty": {"min_age_secs": asked.expire}}
    with running(server, asked.dir) as (port, processes):
        server.create_basin(port, {"default_stream_config": expiry} if asked.expire else {})
        node = Node(server, port, processes, asked, progress)
        steps = [node.create(first, min(first + asked.step, streams)) for first in range(0, streams, asked.step)]
        idle = [node.idle(streams)] if asked.idle_seconds else []
        node.verify(streams)
        return Run(steps, idle)


def measure(server: Millrace, asked: argparse.Namespace, progress: Progress) -> Run:
    # The smaller idle figure comes from a server of its own: a pause would let the larger run work off its backlog.
    has_baseline = asked.idle_seconds and not asked.expire and asked.step < asked.streams
    baseline = fill(server, asked.step, asked, progress).idle if has_baseline else []
    run = fill(server, asked.streams, asked, progress)
    return Run(run.steps, baseline + run.idle)


def medians(runs: list[Step] | list[Idle], **digits: int) -> list[str]:
    return [f"{median(getattr(run, field) for run in runs):,.{places}f}" for field, places in digits.items()]


def print_tables(runs: dict[Millrace, list[Run]]) -> None:
    steps, idle = [], []
    for server, each in runs.items():
        for step in map(list, zip(*(run.steps for run in each), strict=True)):
            figures = medians(step, streams=0, streams_s=0, p50_ms=1, p99_ms=1, server_cpu_us=0, server_peak_mib=0)
            steps.append([server.name, *figures])
        for rest in map(list, zip(*(run.idle for run in each), strict=True)):
            figures = medians(rest, reached_after_s=0, cpu_percent=2)
            idle.append([server.name, f"{rest[0].streams:,}", rest[0].state, *figures])
    print_markdown(STEP_COLUMNS, steps)
    if idle:
        print()
        print_markdown(IDLE_COLUMNS, idle)


def churn(asked: argparse.Namespace) -> None:
    wrk.program()
    servers = [Millrace(), *([Earlier(asked.earlier)] if asked.earlier else [])]
    versions = {server: server.version() for server in servers}
    asked.dir.mkdir(parents=True, exist_ok=True)
    runs: dict[Millrace, list[Run]] = {server: [] for server in servers}
    for number in range(asked.rounds):
        for server in servers if number % 2 == 0 else reversed(servers):
            runs[server].append(measure(server, asked, Progress(f"round {number + 1}/{asked.rounds}, {server.name}")))

    with redirect_stdout(sys.stderr if asked.json == "-" else sys.stdout):
        print_tables(runs)
    if asked.json:
        load = {"connections": asked.connections, "expire_s": asked.expire, "idle_s": asked.idle_seconds}
        rows = [
            {"server": server.name, "version": versions[server], **load, "runs": [asdict(run) for run in each]}
            for server, each in runs.items()
        ]
        write_json(rows, asked.json)


if __name__ == "__main__":
    run_tool(lambda: churn(arguments()))
