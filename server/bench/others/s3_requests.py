#!/usr/bin/env python3
"""Counts what Millrace and `s2 lite` ask of an S3 bucket while clients append, because a cloud bills each request."""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import s2
from processes import free_port
from servers import CACHE, ROOT, run_tool, running

S3_SERVER = ROOT / "dev/scripts" / "s3-server.sh"
BUCKET = "test"
COUNTED = re.compile(r'^SeaweedFS_s3_request_total\{.*type="(\w+)".*\} (\S+)$', re.MULTILINE)
# Objects are deleted free of charge.
BILLED = ["PUT", "POST", "LIST", "GET", "HEAD"]
# The median seconds of a small write, as `shape=standard` and `shape=express` have them.
STANDARD_SECONDS, EXPRESS_SECONDS = 0.045, 0.006


@dataclass(frozen=True)
class Load:
    """Appends to 100 streams."""

    name: str
    batch_records: int
    record_bytes: int
    records_a_second: int


LOADS = [
    Load("1,000 records of 256 B a second", batch_records=1, record_bytes=256, records_a_second=1000),
    Load("16 MiB a second in batches of 128 KiB", batch_records=16, record_bytes=8192, records_a_second=2048),
]


@dataclass(frozen=True)
class Bucket:
    port: int
    # The same bucket, as near as S3 Express One Zone.
    express_port: int
    metrics_port: int

    def requests(self) -> Counter[str]:
        """All so far, by method."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}/metrics") as answer:
            counted = COUNTED.findall(answer.read().decode())
        total: Counter[str] = Counter()
        for method, count in counted:
            total[method] += int(float(count))
        return total


class Millrace(s2.Millrace):
    def __init__(self, bucket: Bucket) -> None:
        self.endpoint = f"http://127.0.0.1:{bucket.port}"

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        store = f"s3://{BUCKET}/{directory.name}?endpoint={self.endpoint}"
        return [[*super().commands(directory, port)[0], "--store", store]]


class S2Lite(s2.S2Lite):
    def commands(self, directory: Path, port: int) -> list[list[str]]:
        store = ["--bucket", BUCKET, "--path", directory.name]
        return [[self.program(), "lite", "--no-dashboard", "--port", str(port), *store]]


@contextmanager
def s3_server() -> Iterator[Bucket]:
    """Its address and credentials are in the environment of whatever is started meanwhile."""
    bucket = Bucket(port=free_port(), express_port=free_port(), metrics_port=free_port())
    # It also uses ports above the one that it is given: below those that the system hands out, as do those 10000 higher.
    near = 20000 + os.getpid() % 500 * 5
    with tempfile.TemporaryDirectory(prefix="others-s3-", dir=CACHE) as directory:
        counting = os.environ | {"S3_METRICS_PORT": str(bucket.metrics_port)}
        subprocess.run([S3_SERVER, "up", directory, str(near)], env=counting, check=True)
        # Servers write again as soon as the store has answered: one that is near is asked more often.
        ways = [
            subprocess.Popen([sys.executable, Path(__file__).with_name("distant.py"), str(port), str(near), str(delay)])
            for port, delay in [(bucket.port, STANDARD_SECONDS), (bucket.express_port, EXPRESS_SECONDS)]
        ]
        try:
            subprocess.run([S3_SERVER, "wait", directory], check=True)
            said = subprocess.run([S3_SERVER, "env", directory], capture_output=True, text=True, check=True).stdout
            os.environ |= dict(re.findall(r"(AWS_\w+)=(\S+)", said))
            os.environ["AWS_ENDPOINT_URL_S3"] = f"http://127.0.0.1:{bucket.port}"
            yield bucket
        finally:
            for way in ways:
                way.terminate()
                way.wait()
            subprocess.run([S3_SERVER, "down", directory], check=True)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=60, help="time of each load (default: 60)")
    return parser.parse_args()


def appended(load: Load, port: int, seconds: int, *further: str) -> int:
    """Bytes that a server has taken in so long."""
    size = ["--streams=100", f"--batch-records={load.batch_records}", f"--record-bytes={load.record_bytes}"]
    pace = [f"--rate={load.records_a_second}", f"--duration={seconds}s", "--warm-up=0s"]
    written: int = s2.append(*s2.local(port), *size, *pace, *further)["verified"]["records_written"]
    return written * load.record_bytes


def count(seconds: int) -> None:
    row = "{:40}{:10}{:>10}{:>10}  {}"
    print(row.format("", "", "a second", "a GiB", "by method, a second"))
    with s3_server() as bucket:
        for load in LOADS:
            for server in [Millrace(bucket), S2Lite()]:
                with running(server, CACHE) as (port, _):
                    before = bucket.requests()
                    gib = appended(load, port, seconds) / 2**30
                    made = bucket.requests() - before
                billed = sum(made[method] for method in BILLED)
                methods = ", ".join(f"{made[method] / seconds:.1f} {method}" for method in BILLED if made[method])
                print(row.format(load.name, server.name, f"{billed / seconds:.1f}", f"{billed / gib:,.0f}", methods))


if __name__ == "__main__":
    run_tool(lambda: count(arguments().seconds))
