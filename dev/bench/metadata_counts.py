"""Raft entries and metadata rows per stream life, and rows read after a restart, from a node's own counters."""

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import nodes
from http_client import Client
from nodes import ENTRIES, Node, metric, series, wait_until
from posts import S2_HEADERS
from report import Table, progress
from servers import Instance, running

COUNTERS = {"entries": ENTRIES, "rows read": "raft_rows_read_total", "rows written": "raft_rows_written_total"}
# Per stream, by its ending. About a tenth above the measured counts; a fifth for reads, which depend on batching.
LIFE_LIMITS: dict[str, dict[str, float]] = {
    "retention": {"entries": 1.15, "rows read": 71, "rows written": 36},
    "ttl": {"entries": 1.15, "rows read": 47, "rows written": 27},
    "basin": {"entries": 1.15, "rows read": 43, "rows written": 27},
}
# Per dormant stream. Any scan of the streams or their segments adds at least 1.
RESTART_LIMITS: dict[str, float] = {"rows read": 0.5}

LIVES = 2000
# Seconds. With the short timers, a stream is flushed, dormant and recorded in usage well before it ends.
LIFETIME = 10
TIMERS = ["flush-interval", "idle-timeout", "housekeeping-interval", "deletion-grace", "reader-grace", "trim-grace"]
SHORT_TIMERS = [f"--{timer}=1s" for timer in TIMERS]
QUIET_SECONDS = 4
# Compaction considers sorting once it has 8 objects with more than 512 streams each.
FLUSHES, FLUSH_STREAMS = 8, 2048
CONNECTIONS = 64
MAX_WAIT = 300


def counters(node: Instance) -> dict[str, float]:
    counts = {name: metric(node, counter) for name, counter in COUNTERS.items()}
    if not all(counts.values()):
        raise RuntimeError(f"a counter is still zero after the node started: {counts}")
    return counts


def settle(node: Instance) -> None:
    def is_quiet() -> bool:
        before = metric(node, ENTRIES)
        time.sleep(QUIET_SECONDS)
        return metric(node, ENTRIES) == before

    wait_until("the Raft log is quiet", is_quiet, MAX_WAIT)


def count_life(ending: str, directory: Path) -> dict[str, float]:
    with running(Node(*SHORT_TIMERS), directory) as node:
        request = nodes.prepare_basin(node, ending, LIFETIME)
        before, commands, started = counters(node), series(node, ENTRIES), time.monotonic()
        nodes.create_streams(node, range(LIVES), CONNECTIONS, request)
        if ending == "basin":
            settle(node)
            nodes.delete_basin(node, MAX_WAIT)
        else:
            client, first = Client(node.port, S2_HEADERS), "/v1/streams?limit=1"
            wait_until("all streams are purged", lambda: not client.ok("GET", first).body["streams"], MAX_WAIT)
        settle(node)
        after, seconds = counters(node), time.monotonic() - started
        added = {name: count - commands.get(name, 0) for name, count in series(node, ENTRIES).items()}
        progress(f"{ending}, {LIVES:,} lives: " + ", ".join(f"{n:,.0f} {name}" for name, n in added.items() if n))
        # Background tasks poll, which adds reads with time and not with streams.
        time.sleep(QUIET_SECONDS)
        after["rows read"] -= (counters(node)["rows read"] - after["rows read"]) * seconds / QUIET_SECONDS
    return {name: (after[name] - before[name]) / LIVES for name in COUNTERS}


def count_restart(directory: Path) -> dict[str, float]:
    server, streams = Node("--flush-interval=1h"), FLUSHES * FLUSH_STREAMS
    with running(server, directory) as node:

        def restart(*settings: str) -> None:
            node.stop()
            node.wait()
            server.settings = settings
            node.start()

        nodes.prepare_basin(node)
        for first in range(0, streams, FLUSH_STREAMS):
            nodes.create_streams(node, range(first, first + FLUSH_STREAMS), CONNECTIONS)
            # A backup forces a flush, which then has the same streams on any machine.
            nodes.operate(node, "backup", "create", f"--to=file://{node.directory}/backup")
        restart(*SHORT_TIMERS)
        wait_until("all streams are dormant", lambda: nodes.is_dormant(node), MAX_WAIT)
        settle(node)
        # All other tasks have a round within a minute by default.
        restart("--sweep-interval=1m")
        rounds = "task_last_success_timestamp_seconds"
        wait_until("every task has had a round", lambda: all(series(node, rounds).values()), MAX_WAIT)
        return {name: count / streams for name, count in counters(node).items()}


def measure(directory: Path, table: Table) -> None:
    """Reports every count before it fails for one."""
    # Both mostly wait for timers.
    with ThreadPoolExecutor() as pool:
        restart = pool.submit(count_restart, directory)
        cases = [(f"life ended by {end}", count_life(end, directory), limits) for end, limits in LIFE_LIMITS.items()]
        cases.append(("restart", restart.result(), RESTART_LIMITS))
    exceeded = []
    for case, counts, limits in cases:
        for name, limit in limits.items():
            table.add({"case": case, "count": name, "per stream": counts[name], "limit": limit})
            if counts[name] > limit:
                exceeded.append(f"{case}: {counts[name]:.2f} {name} per stream, and the limit is {limit}")
    if exceeded:
        raise RuntimeError("\n".join(["limits in metadata_counts.py are exceeded:", *exceeded]))
