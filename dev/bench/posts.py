"""Servers that get one JSON record per POST: Millrace, `s2 lite` and Electric's Durable Streams server."""

import json
import os
import re
from collections.abc import Iterable
from pathlib import Path

import s2
import wrk
from http_client import Client
from load import Answers, Load
from programs import built
from servers import Server

RECORD = json.dumps({"body": os.urandom(100).hex()}, separators=(",", ":"))
JSON = {"content-type": "application/json"}
BASIN = "bench-posts"
S2_HEADERS = JSON | {"authorization": "Bearer any", "s2-basin": BASIN}


class PostServer(Server):
    """Here `in_flight` of a load is the number of connections, which all streams share."""

    append: wrk.Request

    def create(self, port: int, load: Load) -> None:
        """Makes the streams ready for their first append."""
        raise NotImplementedError

    def records(self, client: Client, stream: int) -> float:
        """The number of records in a stream, according to its tail."""
        raise NotImplementedError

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
        client = Client(port, self.append.headers)
        for stream, appends in acknowledged:
            records = self.records(client, stream)
            if records != appends:
                raise RuntimeError(
                    f"{self.name}: stream {stream} has {records:.12g} records after {appends} acknowledged appends"
                )


class S2Posts(PostServer):
    append = wrk.Request("POST", "/v1/streams/s-{}/records", S2_HEADERS, f'{{"records":[{RECORD}]}}')

    def create(self, port: int, load: Load) -> None:
        s2.create_basin(port, BASIN)

    def records(self, client: Client, stream: int) -> float:
        return int(client.ok("GET", self.append.path.format(stream) + "/tail").body["tail"]["seq_num"])


class Millrace(S2Posts, s2.Millrace):
    pass


class S2Lite(S2Posts, s2.S2Lite):
    pass


class Electric(PostServer):
    name = "electric"
    durability = "wal"
    append = wrk.Request("POST", "/s-{}", JSON, RECORD)

    def program(self) -> str:
        return built("electric.sh")

    def version(self) -> str:
        """From its directory in the cache, because it has no --version."""
        found = re.search(r"durable-streams-(\d+\.\d+\.\d+)", self.program())
        return found[1] if found else "?"

    def command(self, directory: Path, port: int) -> list[str]:
        address = ["--host", "127.0.0.1", "--port", str(port)]
        return [self.program(), *address, "--data-dir", str(directory / "data"), "--durability", self.durability]

    def create(self, port: int, load: Load) -> None:
        create = wrk.Request("PUT", self.append.path, JSON)
        wrk.send(port, create, connections=load.in_flight, streams=load.streams, count=load.streams)

    def records(self, client: Client, stream: int) -> float:
        """An offset ends with the number of bytes before it. Each record is stored with a comma."""
        headers = client.ok("HEAD", self.append.path.format(stream)).headers
        return int(headers["stream-next-offset"].rpartition("_")[2]) / (len(RECORD) + 1)
