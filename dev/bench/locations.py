"""The cost of joining an account and of forwarding an append, and the delay of a token's changes at a member."""

import random
import secrets
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import nodes
import wrk
from http_client import Client
from options import Benchmark, add_number
from posts import BASIN, S2_HEADERS
from report import Row, Table, in_turns
from servers import Instance, unstarted

ROOT_TOKEN = secrets.token_hex(32)
HEADERS = S2_HEADERS | {"authorization": f"Bearer {ROOT_TOKEN}"}
APPEND = replace(nodes.Node.append, headers=HEADERS)
SAMPLES = 100


@contextmanager
def location(name: str, parent: Path) -> Iterator[Instance]:
    with unstarted(nodes.Node(f"--location={name}", "--auth=tokens", "--root-token-file=token"), parent) as node:
        (node.directory / "token").touch(0o600)
        (node.directory / "token").write_text(ROOT_TOKEN)
        node.start()
        yield node


@contextmanager
def clusters(options: Namespace, *, joined: bool) -> Iterator[tuple[Instance, Instance]]:
    """The home, and the member with the streams. Both run even if they are not joined, so that idle CPU is equal."""
    with location("us", options.dir) as home, location("eu", options.dir) as member:
        client = Client(member.port, HEADERS)
        client.ok("PUT", f"/v1/basins/{BASIN}", {"config": {"create_stream_on_append": True}})
        if joined:
            code = nodes.operate(home, "location", "add", "eu", member.url, f"--home-url={home.url}")["code"]
            nodes.operate(member, "location", "join", code, "--yes")
        nodes.create_streams(member, range(options.streams), 64, APPEND)
        yield home, member


def measure_appends(path: str, connections: int, options: Namespace) -> Row:
    with clusters(options, joined=path != "not joined") as both:
        port = both[0 if path == "forwarded" else 1].port
        for seconds in (1, options.seconds):  # The first load warms up.
            before = [node.cpu_seconds() for node in both]
            sent = wrk.send(port, APPEND, connections=connections, streams=options.streams, seconds=seconds)
        cpu = [1e6 * (node.cpu_seconds() - start) / sent.requests for node, start in zip(both, before, strict=True)]
    row: Row = {"appends/s": sent.requests / sent.seconds, "p50 ms": sent.p50_ms, "p99 ms": sent.p99_ms}
    return row | {"CPU µs per append": sum(cpu), "of that at the home": cpu[0]}


def token_delays(home: Client, member: Client, name: str) -> tuple[float, float]:
    """In seconds. Random pauses keep the changes out of step with the member's polls."""
    tail, everything = "/v1/streams/s-0/records/tail", {"prefix": ""}
    scope = {"basins": everything, "streams": everything, "ops": ["check-tail"]}
    time.sleep(random.uniform(0, 0.2))
    token = home.ok("POST", "/v1/access-tokens", {"id": name, "scope": scope}).body["access_token"]
    issued = time.perf_counter()
    member.headers = HEADERS | {"authorization": f"Bearer {token}"}
    member.ok("GET", tail)
    first_use = time.perf_counter() - issued
    time.sleep(random.uniform(0, 0.2))
    home.ok("DELETE", f"/v1/access-tokens/{name}")
    revoked = time.perf_counter()
    while (status := member.send("GET", tail).status) != 401:
        if time.perf_counter() - revoked > 60:
            raise RuntimeError(f"a revoked token still gets status {status} after a minute")
        time.sleep(0.001)
    return first_use, time.perf_counter() - revoked


def measure_tokens(options: Namespace) -> Iterator[Row]:
    with clusters(options, joined=True) as both:
        home, member = (Client(node.port, HEADERS) for node in both)
        samples = [token_delays(home, member, f"token-{number}") for number in range(SAMPLES)]
    for index, name in enumerate(["issue to first use", "revocation to refusal"]):
        delays = sorted(1000 * sample[index] for sample in samples)
        yield {"at a member": name, "p50 ms": delays[SAMPLES // 2], "max ms": delays[-1]}


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 100, "streams that are written in turn")
    add_number(parser, "--seconds", 10, "duration of each load")


def run(options: Namespace) -> list[Table]:
    appends = Table(
        {"connections": str(connections), "path": path, **measure_appends(path, connections, options)}
        for connections in (1, 64)
        for path in in_turns(["not joined", "own basin", "forwarded"], options.rounds)
    )
    return [appends, Table(measure_tokens(options))]


BENCHMARK = Benchmark("locations", "forwarded appends, and the delay of tokens at a member", add_options, run, rounds=3)
