"""Millrace and `s2 lite`, driven over append sessions by `millrace bench`."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

from http_client import Client
from load import BODY_BYTES, Answers, Load
from programs import built, earlier, millrace, output
from servers import Server


def bench(port: int, *arguments: str) -> dict[str, Any]:
    """Runs one round of `millrace bench` and returns its report."""
    # The streams are removed with the directory. Deleting them first would be counted as the server's work.
    endpoint = ["--url", f"http://127.0.0.1:{port}", "--token", "any", "--keep"]
    report = json.loads(output(millrace(), "bench", *arguments, *endpoint, "--json", "-"))
    measured: dict[str, Any] = report["endpoints"][0]["rounds"][0]
    return measured


def create_basin(port: int, name: str, **config: Any) -> None:
    """Its streams are created by their first append."""
    Client(port).ok("POST", "/v1/basins", {"basin": name, "config": config | {"create_stream_on_append": True}})


class S2Server(Server):
    # Each load has a basin of its own.
    loads = 0

    def names(self, load: Load) -> list[str]:
        return [f"--basin=bench-load-{self.loads}", "--stream-prefix=s-", f"--streams={load.streams}"]

    def drive(self, port: int, load: Load) -> Answers:
        self.loads += 1
        pace = f"--in-flight={load.in_flight}" if load.rate is None else f"--rate={load.rate}"
        size = [*self.names(load), "--batch-records=1", f"--record-bytes={BODY_BYTES + 8}"]
        measured = bench(port, "append", pace, *size, f"--warm-up={load.warm_up}s", f"--duration={load.duration}s")
        return Answers(
            records_s=measured["append"]["records_s"],
            ack_p50_ms=measured["append"]["latency"]["p50_ms"],
            ack_p99_ms=measured["append"]["latency"]["p99_ms"],
            appends=measured["verified"]["records_written"],
            client_cores=measured["client"]["cores"],
        )

    def verify(self, port: int, load: Load, answers: Answers) -> None:
        read = bench(port, "catch-up", "--existing", *self.names(load))["verified"]["records_read"]
        self.compare_counts(read, answers.appends)


class Millrace(S2Server):
    def __init__(self, release: str | None = None) -> None:
        """`release` is the value of --earlier. Without it, this is the current program."""
        self.release = release
        self.name = "earlier" if release else "millrace"

    def program(self) -> str:
        return earlier(self.release) if self.release else millrace()

    def command(self, directory: Path, port: int) -> list[str]:
        return [self.program(), "server", "--data-dir", str(directory / "data"), "--http-addr", f"127.0.0.1:{port}"]

    def is_ready(self, port: int) -> bool:
        return Client(port).send("GET", "/health").status == 200


class MillraceCluster(Millrace):
    nodes = 3

    def __init__(self) -> None:
        super().__init__()
        self.name = "millrace-3"

    def command(self, directory: Path, port: int) -> list[str]:
        program, _server, *settings = super().command(directory, port)
        return ["env", "MILLRACE_CHANNELS_IN_USE_MIN=3", program, "dev", "--nodes", "3", *settings]

    def prepare(self, port: int, load: Load) -> None:
        """Appends until all channels have owners."""
        self.drive(port, replace(load, warm_up=0, duration=2, rate=100))


class S2Lite(S2Server):
    name = "s2-lite"

    def program(self) -> str:
        return built("s2.sh")

    def command(self, directory: Path, port: int) -> list[str]:
        (directory / "data").mkdir(exist_ok=True)
        return [self.program(), "lite", "--no-dashboard", "--port", str(port), "--local-root", str(directory / "data")]

    def is_ready(self, port: int) -> bool:
        return Client(port).send("GET", "/v1/basins").status == 200
