"""One stream per conversation on a bucket with S3's latency: live answers, and replays of dormant conversations."""

import gzip
import json
import random
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import cache
from http.client import HTTPConnection
from pathlib import Path
from statistics import mean, median
from typing import Any

from http_client import Client
from options import Benchmark, add_number, add_servers
from report import Row, Table, in_turns, progress
from s2 import Millrace, S2Lite, S2Server, bench, create_basin
from s3 import Bucket, Delay, downloaded_bytes, s3_server, store_url
from servers import Instance, running

BASIN = "conversations"
# Millrace's default `flush-interval`.
FLUSH_SECONDS = 20
TURNS, TOKENS, TOKENS_PER_SECOND = 20, 200, 50
# So many conversations have a turn in the same flush, among 1 MiB of other streams.
GROUP, OTHER_STREAMS, OTHER_BYTES = 10, 16, 64 << 10
# Single replays start this far apart. Otherwise conversations that share a page would warm it for each other.
REPLAY_SECONDS = 0.2
# S3 Standard in us-east-1.
PUT_DOLLARS, GET_DOLLARS = 0.005 / 1000, 0.0004 / 1000
MONTH_SECONDS = 30 * 24 * 3600


class OnBucket(S2Server):
    # The port of the bucket, or of a proxy in front of it.
    store_port = 0
    # In the keys of the objects that hold records for good.
    lasting: str


class MillraceOnBucket(OnBucket, Millrace):
    lasting = "/segments/"

    def __init__(self, name: str, *settings: str, release: str | None = None) -> None:
        Millrace.__init__(self, release)
        self.name, self.settings = name, settings

    def command(self, directory: Path, port: int) -> list[str]:
        settings = [setting.replace("DIR", str(directory)) for setting in self.settings]
        return [*super().command(directory, port), "--store", store_url(self.store_port, directory.name), *settings]


class S2LiteOnBucket(OnBucket, S2Lite):
    lasting = "/compacted/"

    def command(self, directory: Path, port: int) -> list[str]:
        program = ["env", f"AWS_ENDPOINT_URL_S3=http://127.0.0.1:{self.store_port}", self.program()]
        return [*program, "lite", "--no-dashboard", "--port", str(port), "--bucket", "test", "--path", directory.name]


LOCAL_LOG = MillraceOnBucket("millrace-local-log", "--express=file://DIR/1,file://DIR/2,file://DIR/3")
S2_LITE = S2LiteOnBucket()
SERVERS: list[OnBucket] = [
    MillraceOnBucket("millrace"),
    MillraceOnBucket("millrace-linger", "--linger=250ms"),
    LOCAL_LOG,
    S2_LITE,
]


def stream_names(prefix: str) -> list[str]:
    return [f"--basin={BASIN}", f"--stream-prefix={prefix}"]


def append_tokens(node: Instance, writers: int, seconds: float, prefix: str = "s-") -> dict[str, Any]:
    """Each writer appends one token at a time, to a new stream."""
    load = ["--batch-records=1", "--record-bytes=80", f"--rate={writers * TOKENS_PER_SECOND}", f"--streams={writers}"]
    load += ["--in-flight=64", "--warm-up=0s", f"--duration={seconds}s"]
    load += ["--storage-class=express"] if node.server is LOCAL_LOG else []
    return bench(node.port, "append", *stream_names(prefix), *load)


def stored(server: OnBucket, bucket: Bucket, options: Namespace) -> Row:
    with running(server, options.dir) as node:
        records = append_tokens(node, 100, 4)["verified"]["records_written"]
        time.sleep(FLUSH_SECONDS + 2)
        node.stop()
        size = sum(size for key, size in bucket.sizes(node.directory.name).items() if server.lasting in key)
    if not size:
        raise RuntimeError(f"{server.name} has flushed nothing")
    return {"server": server.name, "stored B per record of 80": size / records}


def answer(server: OnBucket, writers: int, bucket: Bucket, options: Namespace) -> Row:
    with running(server, options.dir) as node:
        # Uses up the writes that a quiet channel has saved.
        append_tokens(node, writers, FLUSH_SECONDS + 1, "warm-up-")
        before = bucket.requests()
        measured = append_tokens(node, writers, options.seconds)
        requests, records = bucket.requests() - before, measured["verified"]["records_written"]
        read = bench(node.port, "catch-up", "--existing", *stream_names("s-"), f"--streams={writers}")
        server.compare_counts(read["verified"]["records_read"], records)
    writes = requests["PUT"] + requests["POST"] + requests["LIST"]
    dollars = writes * PUT_DOLLARS + (requests["GET"] + requests["HEAD"]) * GET_DOLLARS
    return {
        "live answers": str(writers),
        "server": server.name,
        "p50 ms": measured["append"]["latency"]["p50_ms"],
        "p99 ms": measured["append"]["latency"]["p99_ms"],
        "PUTs/answer": requests["PUT"] * TOKENS / records,
        "$/million answers": 1e6 * dollars * TOKENS / records,
        "$/month": dollars * MONTH_SECONDS / options.seconds,
    }


@cache
def words() -> list[str]:
    dice = random.Random(0)
    return ["".join(dice.choices("etaoinshrdlu", k=dice.randint(2, 7))) for _ in range(500)]


def tokens(conversation: int, turn: int) -> list[str]:
    """The records of a turn, as the AI SDK writes them."""
    dice = random.Random(conversation * TURNS + turn)
    message = f"msg_{dice.getrandbits(96):024x}"
    return [f'{{"type":"text-delta","id":"{message}","delta":" {word}"}}' for word in dice.choices(words(), k=TOKENS)]


def all_tokens(conversation: int) -> list[str]:
    return [token for turn in range(TURNS) for token in tokens(conversation, turn)]


def write_conversations(node: Instance, count: int) -> None:
    def append(name: str, bodies: Sequence[str]) -> None:
        records = {"records": [{"body": body} for body in bodies]}
        Client(node.port, {"s2-basin": BASIN}).ok("POST", f"/v1/streams/{name}/records", records)

    create_basin(node.port, BASIN)
    if node.server is not S2_LITE:
        for number in range(count):
            Client(node.port).ok("PUT", f"/b/{BASIN}/v1/stream/chat-{number}", [])
    with ThreadPoolExecutor(GROUP + OTHER_STREAMS) as pool:
        for turn in range(TURNS):
            progress(f"{node.name}: writing turn {turn + 1} of {TURNS}")
            for first in range(0, count, GROUP):
                jobs = {f"chat-{number}": tokens(number, turn) for number in range(first, min(first + GROUP, count))}
                # New names, or compaction would move these away, and then join the turns that are left.
                others = (f"other-{turn}-{first}-{number}" for number in range(OTHER_STREAMS))
                jobs |= {name: [random.randbytes(OTHER_BYTES // 2).hex()] for name in others}
                list(pool.map(append, jobs, jobs.values()))


def wait_until_quiet(bucket: Bucket) -> None:
    """Until flushes and compactions have ended. An idle server still writes a little."""
    progress("waiting for compaction")
    while True:
        before = sum(bucket.sizes("").values())
        time.sleep(70)
        if abs(sum(bucket.sizes("").values()) - before) < 1 << 20:
            return


def replay(port: int, conversation: int) -> tuple[float, float, bytes]:
    """The seconds until the first records and until all, and the server-sent events."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        path, began = f"/v1/streams/chat-{conversation}/records?seq_num=0&count={TURNS * TOKENS}", time.perf_counter()
        connection.request("GET", path, headers={"s2-basin": BASIN, "accept": "text/event-stream"})
        response, events = connection.getresponse(), b""
        while b"event: batch" not in events and (piece := response.read1()):
            events += piece
        first = time.perf_counter() - began
        events += response.read()
        return first, time.perf_counter() - began, events


def check(conversation: int, events: bytes) -> None:
    batches: Iterator[Any] = (json.loads(line[6:]) for line in events.splitlines() if line.startswith(b"data: {"))
    if [record["body"] for batch in batches for record in batch.get("records", [])] != all_tokens(conversation):
        raise RuntimeError(f"conversation {conversation} differs from what was appended: {events[:300]!r}")


def replays(node: Instance, order: list[int], at_once: int, pause: float, bucket: Bucket, delay: Instance) -> Row:
    before, downloaded = bucket.requests(), downloaded_bytes(delay.port)
    with ThreadPoolExecutor(at_once) as pool:

        def paced(conversation: int) -> tuple[float, float, bytes]:
            result = replay(node.port, conversation)
            time.sleep(max(0, pause - result[1]))
            return result

        firsts, wholes, events = zip(*pool.map(paced, order), strict=True)
    gets, downloaded = (bucket.requests() - before)["GET"], downloaded_bytes(delay.port) - downloaded
    for conversation, its_events in zip(order, events, strict=True):
        check(conversation, its_events)
    return {
        "first p50 ms": 1000 * median(firsts),
        "p50 ms": 1000 * median(wholes),
        "p99 ms": 1000 * sorted(wholes)[(len(wholes) - 1) * 99 // 100],
        "GETs": gets / len(order),
        "KB from the bucket": downloaded / len(order) / 1000,
        "$/million": 1e6 * GET_DOLLARS * gets / len(order),
    }


def sent_bytes(port: int, conversation: int) -> int:
    """To a browser, which reads it with the Durable Streams protocol."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", f"/b/{BASIN}/v1/stream/chat-{conversation}", headers={"accept-encoding": "gzip"})
        response = connection.getresponse()
        body = response.read()
    plain = gzip.decompress(body) if response.getheader("content-encoding") == "gzip" else body
    if plain.decode() != f"[{','.join(all_tokens(conversation))}]":
        raise RuntimeError(f"conversation {conversation} differs in the Durable Streams protocol: {plain[:300]!r}")
    return len(body)


def replay_tables(servers: list[OnBucket], bucket: Bucket, delay: Instance, options: Namespace) -> list[Table]:
    table, sent = Table(), Table()
    # Those of one group come last after each other.
    order = sorted(range(options.conversations), key=lambda number: number % GROUP)
    with ExitStack() as stack:
        nodes = []
        for server in servers:
            server.store_port = bucket.port
            nodes.append(stack.enter_context(running(server, options.dir)))
            write_conversations(nodes[-1], options.conversations)
            server.store_port = delay.port
        wait_until_quiet(bucket)
        for node in nodes:
            node.stop()
        for node in in_turns(nodes, options.rounds):
            for load, at_once, pause in [("singly", 1, REPLAY_SECONDS), ("50 at a time", 50, 0)]:
                node.start()
                cold = replays(node, order, at_once, pause, bucket, delay)
                table.add({"replay": f"cold, {load}", "server": node.name, **cold})
                # Few enough for every server's cache.
                again = order[-5:] * (len(order) // 5)
                warm = replays(node, again, at_once, 0, bucket, delay)
                table.add({"replay": f"warm, {load}", "server": node.name, **warm})
                if node.server is not S2_LITE:
                    size = mean(sent_bytes(node.port, number) for number in order[-5:])
                    sent.add({"server": node.name, "KB to a browser": size / 1000})
                node.stop()
    table.rows.sort(key=lambda row: str(row["replay"]))
    return [table, sent]


def add_options(parser: ArgumentParser) -> None:
    add_servers(parser, SERVERS)
    add_number(parser, "--seconds", FLUSH_SECONDS + 1, "time of each load of live answers")
    add_number(parser, "--conversations", 200, "that are replayed", minimum=GROUP)
    parser.add_argument("--only", choices=["answers", "replays"])


def run(options: Namespace) -> list[Table]:
    servers = [server for server in SERVERS if server.name in options.servers]
    servers += [MillraceOnBucket("earlier", release=options.earlier)] if options.earlier else []
    # The cheaper setups differ only in how they write.
    plain = [it for it in servers if not (isinstance(it, MillraceOnBucket) and it.settings)]
    tables = []
    with s3_server(options.dir) as bucket, running(Delay(bucket, "standard"), options.dir) as delay:
        if options.only != "replays":
            for server in servers:
                server.store_port = delay.port
            runs = [(it, writers) for writers in [1, 100] for it in in_turns(servers, options.rounds)]
            tables.append(Table(answer(it, writers, bucket, options) for it, writers in runs))
            tables.append(Table(stored(it, bucket, options) for it in plain))
        if options.only != "answers":
            replayed = [
                MillraceOnBucket(it.name, "--flush-bytes=1MiB", release=it.release) if isinstance(it, Millrace) else it
                for it in plain
            ]
            tables += replay_tables(replayed, bucket, delay, options)
    return tables


BENCHMARK = Benchmark("conversations", "answers and replays on a bucket, beside s2 lite", add_options, run, rounds=5)
