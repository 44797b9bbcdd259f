"""A queue's acknowledgements per second, their cost in the metadata, and the delay from an append to its handler."""

import asyncio
import json
import random
import time
from argparse import ArgumentParser, Namespace
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import nodes
import wrk
from http_client import Client
from options import Benchmark, add_number
from posts import S2_HEADERS
from report import Row, Table
from servers import Instance, running

QUEUE = "/v1/streams/jobs"
RECORDS = 3
SAMPLES = 300


async def drain(port: int) -> int:
    """Takes one record per turn until none is ready, and returns the turns. A library's HTTP would be the limit."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    headers = "".join(f"{name}: {value}\r\n" for name, value in S2_HEADERS.items())

    async def post(action: str, body: dict[str, Any]) -> Any:
        text = json.dumps(body)
        head = f"POST {QUEUE}/{action} HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {len(text)}\r\n\r\n"
        writer.write((head + text).encode())
        response = await reader.readuntil(b"\r\n\r\n")
        if response.startswith(b"HTTP/1.1 204"):
            return None
        if not response.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"failed to {action}: {response!r}")
        return json.loads(await reader.readexactly(int(response.partition(b"content-length:")[2].split()[0])))

    turns = 0
    while job := await post("claim", {"wait": 1, "count": 1}):
        await post("ack", {"lease": job["lease"], "next": job["next"]})
        turns += 1
    writer.close()
    return turns


async def drain_with(workers: int, port: int) -> int:
    return sum(await asyncio.gather(*(drain(port) for _ in range(workers))))


def apply_seconds(node: Instance) -> float:
    return nodes.metric(node, "raft_apply_seconds_total") + nodes.metric(node, "raft_apply_write_seconds_total")


def measure_rate(node: Instance, request: wrk.Request, options: Namespace) -> Row:
    appends = RECORDS * options.streams
    wrk.send(node.port, request, connections=64, streams=options.streams, count=appends)
    cpu, applying, began = node.cpu_seconds(), apply_seconds(node), time.perf_counter()
    turns = asyncio.run(drain_with(options.workers, node.port))
    # The last claims have waited for a second.
    seconds = time.perf_counter() - began - 1
    if turns != appends:
        raise RuntimeError(f"{turns} of {appends} records were delivered")
    return {
        "acks/s": turns / seconds,
        "CPU µs per turn": 1e6 * (node.cpu_seconds() - cpu) / turns,
        "apply µs per turn": 1e6 * (apply_seconds(node) - applying) / turns,
    }


def measure_delays(port: int) -> Row:
    """Ten streams in turn, so that most appends come before the last one is flushed."""
    writer, worker, delays = Client(port, S2_HEADERS), Client(port, S2_HEADERS), []

    def append(name: str) -> float:
        time.sleep(random.uniform(0, 0.02))
        sent = time.perf_counter()
        writer.ok("POST", f"/v1/streams/{name}/records", {"records": [{"body": "x"}]})
        return sent

    with ThreadPoolExecutor(1) as pool:
        for number in range(SAMPLES):
            sent = pool.submit(append, f"s-quiet-{number % 10}")
            job = worker.ok("POST", f"{QUEUE}/claim", {}).body
            delays.append(1000 * (time.perf_counter() - sent.result()))
            worker.ok("POST", f"{QUEUE}/ack", {"lease": job["lease"], "next": job["next"]})
    delays.sort()
    append("s-abandoned")
    takeovers = []
    for _ in range(11):
        began = time.perf_counter()
        worker.ok("POST", f"{QUEUE}/claim", {"lease_secs": 1})
        takeovers.append(1000 * (time.perf_counter() - began - 1))
    return {
        "to handler p50 ms": delays[SAMPLES // 2],
        "to handler p99 ms": delays[SAMPLES * 99 // 100],
        "takeover beyond the lease, max ms": max(takeovers),
    }


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 10_000, f"streams with {RECORDS} records each")
    add_number(parser, "--workers", 128, "workers, each with a connection")


def run(options: Namespace) -> list[Table]:
    table = Table()
    for _ in range(options.rounds):
        with running(nodes.Node(), options.dir) as node:
            request = nodes.prepare_basin(node)
            Client(node.port, S2_HEADERS).ok("POST", "/v1/streams", {"stream": "jobs", "queue": {"prefix": "s"}})
            table.add({"server": node.name, **measure_rate(node, request, options), **measure_delays(node.port)})
    return [table]


BENCHMARK = Benchmark("queues", "a queue's acknowledgements per second, and its delay to a handler", add_options, run)
