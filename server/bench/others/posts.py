"""Servers that get one JSON record per POST: Millrace, `s2 lite` and Electric's Durable Streams server."""

import json
import os
import re
import subprocess
from abc import abstractmethod
from collections.abc import Iterable
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPMessage
from pathlib import Path
from typing import Any

import s2
import wrk
from load import Answers, Load
from servers import ROOT, Missing, Server

RECORD = json.dumps({"body": os.urandom(100).hex()}, separators=(",", ":"))
JSON = {"content-type": "application/json"}
BASIN = "bench-posts"
S2_HEADERS = JSON | {"authorization": "Bearer any", "s2-basin": BASIN}


def connect(port: int) -> closing[HTTPConnection]:
    return closing(HTTPConnection("127.0.0.1", port, timeout=wrk.TIMEOUT_SECONDS))


def call(
    connection: HTTPConnection, method: str, path: str, headers: dict[str, str], body: str | None = None
) -> tuple[HTTPMessage, bytes]:
    """The headers and body of a successful response."""
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        content = response.read()
    except (OSError, HTTPException) as failure:
        raise RuntimeError(f"{method} {path} failed: {failure!r}") from None
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        raise RuntimeError(f"{method} {path} failed with status {response.status}: {content[:300]!r}")
    return response.headers, content


def installed(script: str, *arguments: str) -> str:
    """The program that one of dev/scripts/ prints, after building it if necessary."""
    done = subprocess.run([ROOT / "dev/scripts" / script, *arguments], stdout=subprocess.PIPE, text=True)
    if done.returncode:
        raise Missing(f"dev/scripts/{script} failed")
    return os.path.abspath(done.stdout.strip())


class PostServer(Server):
    """Here `in_flight` of a load is the number of connections, which all streams share."""

    append: wrk.Request

    @abstractmethod
    def create(self, port: int, load: Load) -> None:
        """Makes the streams ready for their first append."""

    @abstractmethod
    def records(self, connection: HTTPConnection, stream: int) -> float:
        """The number of records in a stream, according to its tail."""

    def prepare(self, port: int, load: Load) -> None:
        """Gives each stream one record, so that the load does not pay for creating or loading streams."""
        self.create(port, load)
        wrk.send(port, self.append, connections=load.in_flight, streams=load.streams, count=load.streams)

    def drive(self, port: int, load: Load) -> Answers:
        appends = 0
        for seconds in [load.warm_up, load.duration] if load.warm_up else [load.duration]:
            sent = wrk.send(
                port, self.append, connections=load.in_flight, streams=load.streams, first=appends, seconds=seconds
            )
            appends += sent.requests
        rate, cores = sent.requests / sent.seconds, sent.client_cpu_seconds / sent.seconds
        return Answers(rate, sent.p50_ms, sent.p99_ms, appends, cores)

    def verify(self, port: int, load: Load, answers: Answers) -> None:
        each, more = divmod(load.streams + answers.appends, load.streams)
        self.check_tails(port, ((stream, each + (stream < more)) for stream in range(load.streams)))

    def check_tails(self, port: int, acknowledged: Iterable[tuple[int, int]]) -> None:
        """Takes pairs of a stream and the number of appends to it that were acknowledged."""
        with connect(port) as connection:
            for stream, appends in acknowledged:
                records = self.records(connection, stream)
                if records != appends:
                    raise RuntimeError(
                        f"{self.name}: stream {stream} has {records:.12g} records after {appends} acknowledged appends"
                    )


class S2Posts(PostServer):
    append = wrk.Request("POST", "/v1/streams/s-{}/records", S2_HEADERS, f'{{"records":[{RECORD}]}}')

    def create(self, port: int, load: Load) -> None:
        self.create_basin(port, {})

    def create_basin(self, port: int, config: dict[str, Any]) -> None:
        body = json.dumps({"basin": BASIN, "config": config | {"create_stream_on_append": True}})
        with connect(port) as connection:
            call(connection, "POST", "/v1/basins", S2_HEADERS, body)

    def records(self, connection: HTTPConnection, stream: int) -> float:
        _, body = call(connection, "GET", self.append.path.format(stream) + "/tail", S2_HEADERS)
        return int(json.loads(body)["tail"]["seq_num"])


class Millrace(S2Posts, s2.Millrace):
    pass


class Earlier(Millrace):
    name = "earlier"

    def __init__(self, program_or_commit: str) -> None:
        is_file = os.path.isfile(program_or_commit)
        self.path = os.path.abspath(program_or_commit) if is_file else installed("release.sh", program_or_commit)
        if not os.access(self.path, os.X_OK):
            raise Missing(f"--earlier must be a program or a commit (got {program_or_commit!r})")

    def program(self) -> str:
        return self.path


class S2Lite(S2Posts, s2.S2Lite):
    def program(self) -> str:
        return installed("s2.sh")


class Electric(PostServer):
    name = "electric"
    durability = "wal"
    append = wrk.Request("POST", "/s-{}", JSON, RECORD)

    def program(self) -> str:
        return installed("electric.sh")

    def version(self) -> str:
        """From its directory in the cache, because it has no --version."""
        found = re.search(r"durable-streams-(\d+\.\d+\.\d+)", self.program())
        return found[1] if found else "?"

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        address = ["--host", "127.0.0.1", "--port", str(port)]
        return [[self.program(), *address, "--data-dir", str(directory / "data"), "--durability", self.durability]]

    def create(self, port: int, load: Load) -> None:
        create = wrk.Request("PUT", self.append.path, JSON)
        wrk.send(port, create, connections=load.in_flight, streams=load.streams, count=load.streams)

    def records(self, connection: HTTPConnection, stream: int) -> float:
        """An offset ends with the number of bytes before it. Each record is stored with a comma."""
        headers, _ = call(connection, "HEAD", self.append.path.format(stream), {})
        return int(headers["stream-next-offset"].rpartition("_")[2]) / (len(RECORD) + 1)
