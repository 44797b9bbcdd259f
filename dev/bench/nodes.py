"""Millrace nodes that hold many small streams: their settings, figures and states."""

import json
import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import wrk
from http_client import Client
from posts import BASIN, S2_HEADERS, Millrace, MillraceDurable
from programs import output
from report import Row, progress
from s2 import create_basin
from servers import Instance

ENTRIES = "raft_apply_entries_total"
PROGRESS_SECONDS = 60


class Node(Millrace):
    """A standalone node. Its settings may be changed between starts."""

    start_seconds = 3600

    def __init__(self, *settings: str, release: str | None = None) -> None:
        super().__init__(release)
        self.settings = settings

    def command(self, directory: Path, port: int) -> list[str]:
        return [*super().command(directory, port), *self.settings]


class Member(Node):
    """The only voter of a cluster, or with `leader` another node of that cluster."""

    def __init__(self, *settings: str, release: str | None = None, leader: Instance | None = None) -> None:
        super().__init__(*settings, release=release)
        self.leader = leader

    def command(self, directory: Path, port: int) -> list[str]:
        own = f"--store=file://{self.leader.directory}/data/store" if self.leader else "--node-id=1"
        peers = f"--peers=1={raft_address(self.leader.port if self.leader else port)}"
        return [*super().command(directory, port), "--cluster-plain", "--cluster-addr", raft_address(port), peers, own]

    def is_ready(self, port: int) -> bool:
        return Client(port).send("GET", "/readyz").status == 200


def raft_address(http_port: int) -> str:
    return f"127.0.0.1:{http_port + 1}"


def operate(node: Instance, *command: str) -> Any:
    """Runs an operator command and returns its JSON."""
    target = [f"--data-dir={node.directory}/data"]
    if isinstance(node.server, Member):
        target = ["--cluster-plain", f"--node={raft_address(node.port)}"]
    return json.loads(output(node.server.program(), *command, *target, "--timeout=24h", "--json"))


def add_member(leader: Instance, new: Instance, number: int, *flags: str) -> None:
    """Starts `new`, whose node ID is `number`, and returns once it serves."""
    new.spawn()
    operate(leader, "cluster", "add", str(number), raft_address(new.port), *flags)
    new.wait_until_ready()


def series(node: Instance, name: str) -> dict[str, float]:
    """The samples of a metric with at most one label, by that label's value."""
    text = Client(node.port).ok("GET", "/metrics").body.decode()
    found = re.findall(rf'^millrace_{name}(?:\{{\w+="(.*)"\}})? (\S+)', text, re.MULTILINE)
    if not found:
        raise RuntimeError(f"{node.name} has no metric millrace_{name}; use a newer program")
    return {label: float(value) for label, value in found}


def metric(node: Instance, name: str) -> float:
    return sum(series(node, name).values())


def disk_mib(directory: Path) -> float:
    """Hard links count once. The status of `du` is ignored, because it fails if a file vanishes meanwhile."""
    return int(subprocess.run(["du", "-sk", directory], capture_output=True).stdout.partition(b"\t")[0] or 0) / 1024


def footprint(node: Instance) -> Row:
    """The peak is that since the last call."""
    memory: Row = {"peak MiB": node.peak_mib(), "heap MiB": node.heap_mib()}
    node.reset_peak()
    data = node.directory / "data"
    return memory | {"metadata MiB": disk_mib(data / "meta"), "store MiB": disk_mib(data / "store")}


def wait_until(state: str, is_reached: Callable[[], object], max_wait: float) -> None:
    started = reported = time.monotonic()
    while not is_reached():
        now = time.monotonic()
        if now - started > max_wait:
            raise RuntimeError(f"gave up after {max_wait:g} s of waiting until {state}")
        if now - reported > PROGRESS_SECONDS:
            reported = now
            progress(f"waiting until {state}: {now - started:.0f} s")
        time.sleep(1)


def is_dormant(node: Instance) -> bool:
    return not any(channel["open_streams"] for channel in operate(node, "cluster", "channels"))


def measure_idle(node: Instance, seconds: float) -> Row:
    entries, cpu = metric(node, ENTRIES), node.cpu_seconds()
    time.sleep(seconds)
    percent = 100 * (node.cpu_seconds() - cpu) / seconds
    return {"idle CPU, % of a core": percent, "idle entries/min": 60 * (metric(node, ENTRIES) - entries) / seconds}


def count_streams(node: Instance) -> int:
    """Includes deleted streams that are not purged yet."""
    client, listed, after = Client(node.port, S2_HEADERS), 0, ""
    while page := client.ok("GET", f"/v1/streams?limit=1000&start_after={after}").body["streams"]:
        listed, after = listed + len(page), page[-1]["name"]
        if listed % 1_000_000 == 0:
            progress(f"listed {listed:,} streams")
    return listed


def prepare_basin(node: Instance, ending: str = "", lifetime: int = 0) -> wrk.Request:
    """Returns a request that creates a stream with one record. Only `retention` and `ttl` end it by themselves."""
    expiring = {"retention_policy": {"age": lifetime}, "delete_on_empty": {"min_age_secs": 1}}
    create_basin(node.port, BASIN, default_stream_config=expiring if ending == "retention" else None)
    if ending == "ttl":
        post = MillraceDurable.append
        return wrk.Request("PUT", post.path, post.headers | {"stream-ttl": str(lifetime)}, post.body)
    return Millrace.append


def create_streams(node: Instance, numbers: range, connections: int, by: wrk.Request = Millrace.append) -> wrk.Sent:
    first, end = numbers.start, numbers.stop
    return wrk.send(node.port, by, connections=connections, streams=end, first=first, count=end - first)


def delete_basin(node: Instance, max_wait: float) -> None:
    client = Client(node.port)
    client.ok("DELETE", f"/v1/basins/{BASIN}")
    listing = f"/v1/basins?prefix={BASIN}"
    wait_until("the basin is purged", lambda: not client.ok("GET", listing).body["basins"], max_wait)
