"""Servers that get one JSON record per POST, in S2's protocol or in Durable Streams."""

import json
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import s2
import wrk
from http_client import Client
from load import Answers, Load
from programs import built
from servers import Server

BODY = os.urandom(100).hex()
RECORD = json.dumps({"body": BODY}, separators=(",", ":"))
JSON = {"content-type": "application/json"}
BASIN = "bench-posts"
S2_HEADERS = JSON | {"authorization": "Bearer any", "s2-basin": BASIN}


class PostServer(Server):
    """Here `in_flight` of a load is the number of connections, which all streams share."""

    append: wrk.Request

    def create(self, port: int, load: Load) -> None:
        """Makes the streams ready for their first append."""
        raise NotImplementedError

    def read(self, client: Client, stream: int) -> Iterator[str]:
        """The bodies of all records in a stream."""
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
        self.read_back(port, ((stream, each + (stream < more)) for stream in range(load.streams)))

    def read_back(self, port: int, acknowledged: Iterable[tuple[int, int]]) -> None:
        """Takes pairs of a stream and the number of appends to it that were acknowledged."""
        client = Client(port, self.append.headers)
        for stream, appends in acknowledged:
            bodies = list(self.read(client, stream))
            if bodies != [BODY] * appends:
                raise RuntimeError(
                    f"{self.name}: stream {stream} has {len(bodies)} records, of which {bodies.count(BODY)} are "
                    f"intact, after {appends} acknowledged appends"
                )


class S2Posts(PostServer):
    append = wrk.Request("POST", "/v1/streams/s-{}/records", S2_HEADERS, f'{{"records":[{RECORD}]}}')

    def create(self, port: int, load: Load) -> None:
        s2.create_basin(port, BASIN)

    def read(self, client: Client, stream: int) -> Iterator[str]:
        path, at = self.append.path.format(stream), 0
        tail = client.ok("GET", f"{path}/tail").body["tail"]["seq_num"]
        while at < tail and (records := client.ok("GET", f"{path}?seq_num={at}").body["records"]):
            yield from (record["body"] for record in records)
            at = records[-1]["seq_num"] + 1


class DurablePosts(PostServer):
    def create(self, port: int, load: Load) -> None:
        create = wrk.Request("PUT", self.append.path, JSON)
        wrk.send(port, create, connections=load.in_flight, streams=load.streams, count=load.streams)

    def read(self, client: Client, stream: int) -> Iterator[str]:
        offset = "-1"
        while True:
            page = client.ok("GET", f"{self.append.path.format(stream)}?offset={offset}")
            yield from (record["body"] for record in page.body)
            if page.headers["stream-up-to-date"] == "true":
                return
            if offset == page.headers["stream-next-offset"]:
                raise RuntimeError(f"{self.name}: stream {stream} neither ends nor continues at offset {offset}")
            offset = page.headers["stream-next-offset"]


class Millrace(S2Posts, s2.Millrace):
    pass


class S2Lite(S2Posts, s2.S2Lite):
    pass


class MillraceDurable(DurablePosts, s2.Millrace):
    append = wrk.Request("POST", f"/b/{BASIN}/v1/stream/s-{{}}", JSON, RECORD)

    def __init__(self) -> None:
        super().__init__()
        self.name = "millrace-ds"

    def create(self, port: int, load: Load) -> None:
        s2.create_basin(port, BASIN)
        super().create(port, load)


class Electric(DurablePosts):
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
