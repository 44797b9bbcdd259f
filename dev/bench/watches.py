"""The delay from an append to its event in a watch, and what watching adds to the cost of an append."""

import json
import random
import time
from argparse import ArgumentParser, Namespace

import nodes
import wrk
from http_client import Client
from options import Benchmark, add_number
from posts import S2_HEADERS
from report import Row, Table
from servers import running

# The load goes to streams whose names start with "s".
PREFIXES = {"no watch": None, "unwatched": "other", "watched": "s"}
SAMPLES = 300


def event_delays_ms(client: Client) -> list[float]:
    """Appends to quiet streams one at a time. Random pauses keep that out of step with the server's rounds."""
    delays = []
    for name in (f"s-quiet-{number}" for number in range(SAMPLES)):
        time.sleep(random.uniform(0, 0.04))
        position = client.ok("GET", "/v1/streams/watch/records/tail").body["tail"]["seq_num"]
        client.ok("POST", f"/v1/streams/{name}/records", {"records": [{"body": "x"}]})
        acknowledged, is_reported = time.perf_counter(), False
        while not is_reported:
            records = client.ok("GET", f"/v1/streams/watch/records?seq_num={position}&wait=30").body["records"]
            if not records:
                raise RuntimeError(f"the watch did not report {name}")
            position += len(records)
            events = (json.loads(record["body"]) for record in records)
            is_reported = any(event.get("stream") == name and event["tail"] for event in events)
        delays.append(1000 * (time.perf_counter() - acknowledged))
    return sorted(delays)


def measure(prefix: str | None, options: Namespace) -> Row:
    with running(nodes.Node(), options.dir) as node:
        request, client = nodes.prepare_basin(node), Client(node.port, S2_HEADERS)
        if prefix:
            client.ok("POST", "/v1/streams", {"stream": "watch", "watch": {"prefix": prefix}})
        nodes.create_streams(node, range(options.streams), 64)
        cpu = node.cpu_seconds()
        sent = wrk.send(node.port, request, connections=64, streams=options.streams, seconds=options.seconds)
        cpu = node.cpu_seconds() - cpu
        row: Row = {"appends/s": sent.requests / sent.seconds, "CPU µs per append": 1e6 * cpu / sent.requests}
        if prefix == "s":
            delays = event_delays_ms(Client(node.port, S2_HEADERS))
            row |= {"event p50 ms": delays[SAMPLES // 2], "event p99 ms": delays[SAMPLES * 99 // 100]}
        return row


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 1000, "streams that are written in turn")
    add_number(parser, "--seconds", 10, "duration of the load")


def run(options: Namespace) -> list[Table]:
    table = Table()
    for streams, prefix in list(PREFIXES.items()) * options.rounds:
        table.add({"streams": streams, **measure(prefix, options)})
    return [table]


BENCHMARK = Benchmark("watches", "the delay of a watch's events, and the CPU of watched appends", add_options, run)
