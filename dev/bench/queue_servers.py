"""Work queues with one interface: Millrace's, a consumer group of Redis, and a pull consumer of NATS JetStream.

They speak their protocols directly, because a library would be the limit.
"""

import asyncio
import json
import socket
from dataclasses import dataclass
from typing import Any

import nats
import nodes
import redis
from http_client import Client
from posts import BODY, S2_HEADERS
from s2 import create_basin
from servers import Server
from wire import ask

RECORD = BODY.encode()


@dataclass(frozen=True)
class Job:
    # Differs for every record.
    name: object
    body: bytes
    # What its acknowledgement needs.
    receipt: Any


@dataclass
class Link:
    """A connection with one round trip at a time."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def append(self, stream: int) -> None:
        raise NotImplementedError

    async def claim(self) -> Job | None:
        """One record, or none after a second."""
        raise NotImplementedError

    async def ack(self, job: Job) -> None:
        raise NotImplementedError

    async def ack_and_claim(self, job: Job) -> Job | None:
        """One round trip, which does not wait for work."""
        raise NotImplementedError


class QueueServer(Server):
    link: type[Link]

    def create_queue(self, port: int) -> None:
        raise NotImplementedError

    def fill(self, port: int, streams: int, records: int) -> None:
        async def append_all() -> None:
            numbers = iter(range(records))

            async def append_some(link: Link) -> None:
                for number in numbers:
                    await link.append(number % streams)
                link.writer.close()

            await asyncio.gather(*[append_some(await self.connect(port)) for _ in range(32)])

        asyncio.run(append_all())

    async def connect(self, port: int) -> Link:
        return self.link(*await asyncio.open_connection("127.0.0.1", port))


class MillraceLink(Link):
    HEADERS = "".join(f"{name}: {value}\r\n" for name, value in S2_HEADERS.items())

    async def post(self, path: str, body: dict[str, Any]) -> Any:
        text = json.dumps(body)
        head = f"POST /v1/streams/{path} HTTP/1.1\r\nhost: localhost\r\n{self.HEADERS}content-length: {len(text)}"
        self.writer.write(f"{head}\r\n\r\n{text}".encode())
        response = await self.reader.readuntil(b"\r\n\r\n")
        if response.startswith(b"HTTP/1.1 204"):
            return None
        if not response.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"failed to POST {path}: {response!r}")
        return json.loads(await self.reader.readexactly(int(response.partition(b"content-length:")[2].split()[0])))

    async def append(self, stream: int) -> None:
        await self.post(f"s-{stream}/records", {"records": [{"body": BODY}]})

    async def claim_with(self, options: dict[str, Any]) -> Job | None:
        if not (job := await self.post("jobs/claim", {"count": 1, **options})):
            return None
        [record], ack = job["records"], {"lease": job["lease"], "next": job["next"]}
        return Job((job["stream"], record["seq_num"]), record["body"].encode(), ack)

    async def claim(self) -> Job | None:
        return await self.claim_with({"wait": 1})

    async def ack(self, job: Job) -> None:
        await self.post("jobs/ack", job.receipt)

    async def ack_and_claim(self, job: Job) -> Job | None:
        return await self.claim_with({"ack": job.receipt})


class Millrace(QueueServer, nodes.Node):
    link = MillraceLink

    def create_queue(self, port: int) -> None:
        create_basin(port, S2_HEADERS["s2-basin"])
        Client(port, S2_HEADERS).ok("POST", "/v1/streams", {"stream": "jobs", "queue": {"prefix": "s"}})


class RedisLink(Link):
    async def call(self, *words: bytes) -> Any:
        self.writer.write(redis.command(*words))
        return await self.reply()

    async def reply(self) -> Any:
        line = await self.reader.readline()
        if line[:1] not in (b"*", b"$", b":"):
            raise RuntimeError(f"Redis answered {line!r}")
        number = int(line[1:])
        if line[:1] == b"*":
            return [await self.reply() for _ in range(number)]
        return (await self.reader.readexactly(number + 2))[:-2] if line[:1] == b"$" else number

    async def append(self, stream: int) -> None:
        await self.call(b"XADD", b"jobs", b"*", b"d", RECORD)

    def read_group(self, *options: bytes) -> bytes:
        return redis.command(b"XREADGROUP", b"GROUP", b"all", b"%d" % id(self), *options, *b"STREAMS jobs >".split())

    async def job(self) -> Job | None:
        if not (found := await self.reply()):
            return None
        [[_, [[name, [_, body]]]]] = found
        return Job(name, body, redis.command(b"XACK", b"jobs", b"all", name))

    async def claim(self) -> Job | None:
        self.writer.write(self.read_group(*b"COUNT 1 BLOCK 1000".split()))
        return await self.job()

    async def ack(self, job: Job) -> None:
        self.writer.write(job.receipt)
        await self.reply()

    async def ack_and_claim(self, job: Job) -> Job | None:
        self.writer.write(job.receipt + self.read_group(b"COUNT", b"1"))
        await self.reply()
        return await self.job()


class Redis(QueueServer, redis.Redis):
    link = RedisLink

    def create_queue(self, port: int) -> None:
        with socket.create_connection(("127.0.0.1", port)) as server:
            ask(server, redis.command(*b"XGROUP CREATE jobs all 0 MKSTREAM".split()), b"+OK\r\n")


class NatsLink(Link):
    NEXT = b"$JS.API.CONSUMER.MSG.NEXT.JOBS.all"

    def send(self, *requests: tuple[bytes, bytes]) -> None:
        self.writer.write(b"".join(nats.publish(subject, b"inbox.%d" % id(self), body) for subject, body in requests))

    async def receive(self) -> Job | None:
        """`None` for a status or a confirmation."""
        while not (line := await self.reader.readuntil(b"\r\n")).startswith((b"MSG", b"HMSG")):
            self.writer.write(b"PONG\r\n" if line.startswith(b"PING") else b"")
        *_, reply, length = line.split()
        payload = await self.reader.readexactly(int(length) + 2)
        # The subject ends with the stream's and the consumer's sequence numbers, a time and a count.
        return Job(reply.split(b".")[-4], payload[:-2], reply) if reply.startswith(b"$JS.ACK.") else None

    async def append(self, stream: int) -> None:
        self.send((b"jobs", RECORD))
        await self.receive()

    async def claim(self) -> Job | None:
        self.send((self.NEXT, b'{"batch":1,"expires":1000000000}'))
        return await self.receive()

    async def ack(self, job: Job) -> None:
        self.send((job.receipt, b"+ACK"))
        await self.receive()

    async def ack_and_claim(self, job: Job) -> Job | None:
        self.send((job.receipt, b"+ACK"), (self.NEXT, b'{"batch":1,"no_wait":true}'))
        first, second = await self.receive(), await self.receive()
        return first or second


class Nats(QueueServer, nats.Nats):
    link = NatsLink

    def create_queue(self, port: int) -> None:
        stream = {"name": "JOBS", "subjects": ["jobs"], "storage": "file"}
        consumer = {"stream_name": "JOBS", "config": {"durable_name": "all", "ack_policy": "explicit"}}
        with socket.create_connection(("127.0.0.1", port)) as server:
            server.sendall(nats.hello(b"made"))
            for subject, settings in [(b"STREAM.CREATE.JOBS", stream), (b"CONSUMER.CREATE.JOBS.all", consumer)]:
                nats.create(server, nats.publish(b"$JS.API." + subject, b"made", json.dumps(settings).encode()))

    async def connect(self, port: int) -> Link:
        link = await super().connect(port)
        link.writer.write(nats.hello(b"inbox.%d" % id(link)))
        return link
