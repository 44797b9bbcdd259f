"""A new stream with each POST, and the server's idle CPU once those streams are dormant."""

import json
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable

import wrk
from http_client import Client
from options import Benchmark, add_earlier, add_number
from posts import BASIN, S2_HEADERS, Millrace
from programs import output
from report import Row, Table, in_turns, progress
from s2 import create_basin
from servers import Instance, running

# A node that applies no more metadata entries than this in more than a housekeeping-interval has recorded all usage.
QUIET_SECONDS = 70
QUIET_ENTRIES = 3
STREAMS_READ = 1000


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 1_000_000, "streams to create")
    add_number(parser, "--step", 100_000, "streams per row of the table")
    add_number(parser, "--connections", 256, "requests in flight")
    add_number(parser, "--idle-seconds", 120, "measured idle time; 0 skips it", minimum=0.0)
    add_number(parser, "--max-wait", 1800, "seconds for the server to become idle", minimum=0.0)
    add_earlier(parser)


def create(node: Instance, first: int, end: int, connections: int) -> Row:
    before = node.cpu_seconds()
    sent = wrk.send(node.port, Millrace.append, connections=connections, streams=end, first=first, count=end - first)
    return {
        "server": node.name,
        "streams": f"{end:,}",
        "new streams/s": sent.requests / sent.seconds,
        "p50 ms": sent.p50_ms,
        "p99 ms": sent.p99_ms,
        "CPU µs/stream": 1e6 * (node.cpu_seconds() - before) / sent.requests,
        "peak MiB": node.peak_mib(),
    }


def has_active_streams(node: Instance) -> bool:
    channels = output(node.server.program(), "cluster", "channels", "--data-dir", node.directory / "data", "--json")
    return any(channel["open_streams"] for channel in json.loads(channels))


def is_applying(node: Instance) -> bool:
    def applied() -> float:
        lines = Client(node.port).ok("GET", "/metrics").body.decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("millrace_raft_apply_entries_total"))

    before = applied()
    time.sleep(QUIET_SECONDS)
    return applied() - before > QUIET_ENTRIES


def measure_idle(node: Instance, options: Namespace) -> Row:
    started = time.monotonic()
    phases: dict[str, Callable[[Instance], bool]] = {"dormant": has_active_streams, "recorded in usage": is_applying}
    for state, is_busy in phases.items():
        progress(f"waiting until all streams are {state}")
        while is_busy(node):
            if time.monotonic() - started > options.max_wait:
                raise RuntimeError(f"{node.name}: not all streams are {state} after {options.max_wait} s (--max-wait)")
            time.sleep(1)
    progress(f"measuring idle CPU for {options.idle_seconds} s")
    reached, before = time.monotonic(), node.cpu_seconds()
    time.sleep(options.idle_seconds)
    percent = 100 * (node.cpu_seconds() - before) / (time.monotonic() - reached)
    return {"idle after s": reached - started, "idle CPU, % of a core": percent}


def verify(server: Millrace, port: int, streams: int) -> None:
    """Counts the streams, and reads a sample of them back."""
    client, listed, after = Client(port, S2_HEADERS), 0, ""
    while page := client.ok("GET", f"/v1/streams?limit=1000&start_after={after}").body["streams"]:
        listed, after = listed + len(page), page[-1]["name"]
    if listed != streams:
        raise RuntimeError(f"{server.name}: {listed:,} streams exist after {streams:,} were acknowledged")
    server.read_back(port, ((stream, 1) for stream in range(0, streams, max(1, streams // STREAMS_READ))))


def run(options: Namespace) -> list[Table]:
    servers = [Millrace(), *([Millrace(options.earlier)] if options.earlier else [])]
    # The smaller idle figure comes from a server of its own: a pause would let the larger run work off its backlog.
    has_baseline = options.idle_seconds and options.step < options.streams
    steps, idle = Table(), Table()
    for server in in_turns(servers, options.rounds):
        for streams in [options.step, options.streams] if has_baseline else [options.streams]:
            with running(server, options.dir) as node:
                create_basin(node.port, BASIN)
                for first in range(0, streams, options.step):
                    step = create(node, first, min(first + options.step, streams), options.connections)
                    if streams == options.streams:
                        steps.add(step)
                if options.idle_seconds:
                    idle.add({"server": server.name, "streams": f"{streams:,}", **measure_idle(node, options)})
                verify(server, node.port, streams)
    return [steps, idle]


BENCHMARK = Benchmark("churn", "a new stream with each POST, and idle CPU with dormant streams", add_options, run)
