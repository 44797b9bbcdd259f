"""Sends HTTP/1.1 requests to numbered streams with wrk, and fails unless every one of them succeeds."""

import json
import resource
import select
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from programs import find

SCRIPT = Path(__file__).with_name("posts.lua")
TIMEOUT_SECONDS = 60
# The script ends a run. wrk's own duration only has to be longer.
UNLIMITED = 10**9


@dataclass(frozen=True)
class Request:
    method: str
    # With {} in place of the stream's number.
    path: str
    headers: dict[str, str]
    body: str = ""

    def around_number(self, port: int) -> list[str]:
        """The text of the request before and after the stream's number."""
        before, after = self.path.split("{}")
        headers = {"host": f"127.0.0.1:{port}", **self.headers, "content-length": str(len(self.body.encode()))}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return [f"{self.method} {before}", f"{after} HTTP/1.1\r\n{lines}\r\n{self.body}"]


@dataclass(frozen=True)
class Sent:
    requests: int
    # From the first request to the last response.
    seconds: float
    p50_ms: float
    p99_ms: float
    client_cpu_seconds: float


def send(
    port: int,
    request: Request,
    *,
    connections: int,
    streams: int,
    first: int = 0,
    count: int = UNLIMITED,
    seconds: float = UNLIMITED,
) -> Sent:
    """Sends to the streams in turn, beginning with `first`, until `count` requests are sent or `seconds` pass."""
    options = ["-t1", f"-c{connections}", f"-d{UNLIMITED}s", "--timeout", f"{TIMEOUT_SECONDS}s", "-s", str(SCRIPT)]
    script = [*request.around_number(port), *map(str, [first, streams, count, seconds, connections])]
    command = [find("WRK", "wrk", "wrk"), *options, f"http://127.0.0.1:{port}", "--", *script]
    cpu_before = _cpu_seconds_of_children()
    # Unbuffered, so that `select` sees every line that has not been read.
    with subprocess.Popen(command, bufsize=0, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as wrk:
        try:
            report = _follow(wrk)
            wrk.wait()
        finally:
            wrk.kill()

    errors = ", ".join(f"{kind}: {number:,}" for kind, number in report["errors"].items() if number)
    if errors or report["answered"] != report["sent"]:
        raise RuntimeError(
            f"{request.method} {request.path.format('N')} failed: {report['sent']:,} requests, "
            f"{report['answered']:,} responses; errors by kind: {errors or 'none'}"
        )
    cpu = _cpu_seconds_of_children() - cpu_before
    return Sent(report["sent"], report["seconds"], report["p50_us"] / 1000, report["p99_us"] / 1000, cpu)


def _follow(wrk: subprocess.Popen[bytes]) -> dict[str, Any]:
    """Merges the script's reports, and stops wrk once the last response has arrived."""
    assert wrk.stdout is not None
    report: dict[str, Any] = {}
    other = b""
    while select.select([wrk.stdout], [], [], TIMEOUT_SECONDS)[0]:
        line = wrk.stdout.readline()
        if not line:
            if "seconds" in report and "errors" in report:
                return report
            raise RuntimeError(f"wrk ended early:\n{other.decode(errors='replace')[-2000:]}")
        if not line.startswith(b"{"):
            other += line
            continue
        fields = json.loads(line)
        report |= fields
        if "seconds" in fields:
            wrk.send_signal(signal.SIGINT)
    raise RuntimeError(f"the server left a request unanswered for {TIMEOUT_SECONDS} s")


def _cpu_seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
