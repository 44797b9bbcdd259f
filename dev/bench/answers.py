"""How soon after its model an answer ends, through the worker and writer of each package."""

import os
import statistics
import subprocess
import time
from argparse import ArgumentParser, Namespace
from pathlib import Path

import s2
from conversations import MillraceOnBucket
from http_client import Client
from options import Benchmark, add_number
from programs import ROOT, script
from report import Row, Table, progress
from s3 import Delay, s3_server
from servers import Server, running

TOKENS, ANSWER_SECONDS, TURNS = 200, 4, 3
BASIN = "answers-basin"
WORKERS = ROOT / "packages/bench"


def worker_command(package: str) -> list[str | Path]:
    if package == "python":
        return [Path(script("clients.sh", "--sdks"), "bin/python"), "-B", WORKERS / "answers.py"]
    return [ROOT / "dev/scripts/node.sh", "node", WORKERS / "answers.mts"]


def measure(server: Server, package: str, count: int, options: Namespace) -> Row:
    progress(f"{server.name}: {count} answers at a time from {package}")
    with running(server, options.dir) as node:
        s2.create_basin(node.port, BASIN)
        http = Client(node.port, {"s2-basin": BASIN, "content-type": "application/json"})
        http.ok("POST", "/v1/streams", {"stream": "jobs", "queue": {"prefix": "chats/"}})
        names = [f"answers/{number}" for number in range(count * TURNS)]
        for name in names:
            http.ok("PUT", f"/b/{BASIN}/v1/stream/{name}")
        env = os.environ | {
            "MILLRACE_ENDPOINTS": f"http://127.0.0.1:{node.port}",
            "PYTHONPATH": str(ROOT / "packages/python"),
        }
        arguments = map(str, [BASIN, count, TURNS, TOKENS, ANSWER_SECONDS])
        before, began = os.times(), time.monotonic()
        printed = subprocess.check_output([*worker_command(package), *arguments], env=env, timeout=600)
        cpu = sum(os.times()[2:4]) - sum(before[2:4])
        cores = cpu / (time.monotonic() - began)
        http = Client(node.port)
        for name in names:
            if http.ok("GET", f"/b/{BASIN}/v1/stream/{name}").body != list(range(TOKENS)):
                raise RuntimeError(f"{name} is wrong")
    starts, lags = zip(*(map(float, line.split()) for line in printed.splitlines()), strict=True)
    return {
        "lag p50 ms": statistics.median(lags),
        "lag max ms": max(lags),
        "start p50 ms": statistics.median(starts),
        "worker's cores": cores,
    }


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--answers", 200, "answers at a time, beside a run with one")


def run(options: Namespace) -> list[Table]:
    table, on_bucket = Table(), MillraceOnBucket("bucket")
    with s3_server(options.dir) as bucket, running(Delay(bucket, "standard"), options.dir) as delay:
        on_bucket.store_port = delay.port
        for store, server in [("bucket", on_bucket), ("disk", s2.Millrace())] * options.rounds:
            for package in "python", "typescript":
                for count in 1, options.answers:
                    load: Row = {"store": store, "package": package, "answers": str(count)}
                    table.add(load | measure(server, package, count, options))
    return [table]


BENCHMARK = Benchmark("answers", "how soon after its model an answer ends, with each package", add_options, run)
