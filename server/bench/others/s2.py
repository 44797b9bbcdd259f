"""Millrace and S2's own server, driven over append sessions by `millrace bench`."""

import json
import os
import subprocess
from contextlib import closing
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from load import BODY_BYTES, Answers, Load
from servers import CACHE, ROOT, Missing, Server, find


def millrace() -> str:
    target = Path(os.environ.get("CARGO_TARGET_DIR") or CACHE / "target")
    return find("MILLRACE", target / "release" / "millrace", "`make build`")


def report(*arguments: str) -> dict[str, Any]:
    """What `millrace bench` says."""
    done = subprocess.run([millrace(), "bench", *arguments, "--json", "-"], capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"millrace bench failed:\n{done.stderr[-2000:]}")
    said: dict[str, Any] = json.loads(done.stdout)
    return said


def append(*arguments: str) -> dict[str, Any]:
    """What `millrace bench append` says of its round."""
    measured: dict[str, Any] = report("append", *arguments)["endpoints"][0]["rounds"][0]
    return measured


def local(port: int) -> list[str]:
    """The arguments for a server on this port."""
    # The streams go with the directory. To delete them first would be counted as work for appends.
    return ["--url", f"http://127.0.0.1:{port}", "--token", "any", "--keep"]


def bench(load: Load, *endpoint: str) -> Answers:
    """The load on the endpoint that the arguments name."""
    pace = ["--in-flight", str(load.in_flight)] if load.rate is None else ["--rate", str(load.rate)]
    size = ["--streams", str(load.streams), "--batch-records", "1", "--record-bytes", str(BODY_BYTES + 8)]
    times = ["--warm-up", f"{load.warm_up}s", "--duration", f"{load.duration}s"]
    measured = append(*endpoint, *pace, *size, *times)
    return Answers(
        records_s=measured["append"]["records_s"],
        ack_p50_ms=measured["append"]["latency"]["p50_ms"],
        ack_p99_ms=measured["append"]["latency"]["p99_ms"],
        appends=measured["verified"]["records_written"],
        client_cores=measured["client"]["cores"],
    )


class S2Server(Server):
    def drive(self, port: int, load: Load) -> Answers:
        return bench(load, *local(port))


class Millrace(S2Server):
    name = "millrace"
    durability = "default"

    def program(self) -> str:
        return millrace()

    def is_ready(self, port: int) -> bool:
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/health")
            return connection.getresponse().status == HTTPStatus.OK

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        return [[self.program(), "server", "--data-dir", str(directory / "data"), "--http-addr", f"127.0.0.1:{port}"]]


class MillraceOfThree(Millrace):
    name = "millrace-3"

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        [[program, _server, *settings]] = super().commands(directory, port)
        return [[program, "dev", "--nodes", "3", *settings]]

    def prepare(self, port: int, load: Load) -> None:
        """Until all channels have owners."""
        self.drive(port, replace(load, warm_up=0, duration=2, rate=100))


class S2Lite(S2Server):
    name = "s2-lite"
    durability = "default"

    def program(self) -> str:
        found = subprocess.run([ROOT / "dev/scripts" / "s2.sh", "--there"], capture_output=True, text=True)
        if not found.stdout.strip():
            raise Missing("no s2: `dev/scripts/s2.sh` builds it, or name it in S2")
        return found.stdout.strip()

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        (directory / "data").mkdir()
        store = ["--local-root", str(directory / "data")]
        return [[self.program(), "lite", "--no-dashboard", "--port", str(port), *store]]
