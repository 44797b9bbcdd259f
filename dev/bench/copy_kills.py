"""Copies from `s2 lite` under writes while all three processes are killed, cuts over, and compares every record."""

import base64
import hashlib
import random
import threading
import time
from argparse import ArgumentParser, Namespace
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from copy_rate import Target
from http_client import FAILURES, Client
from options import Benchmark, add_number
from processes import Process, free_port
from programs import millrace
from report import Row, Table, progress
from s2 import S2Lite, create_basin
from servers import Instance, running

BASINS = {"plain-basin": None, "aegis-basin": "aegis-256", "gcm-basin": "aes-256-gcm"}
KEY = base64.b64encode(bytes(range(32))).decode()
WRITERS = 4
STREAMS_PER_WRITER = 12
LARGEST_BODY = (1 << 20) - 8


@dataclass
class Stream:
    """What one writer knows about one stream."""

    basin: str
    name: str
    trims: bool
    # The timestamp and hash of each acknowledged record; only a batch's first and last timestamps are known.
    acknowledged: dict[int, tuple[int | None, str]] = field(default_factory=dict)
    tail: int = 0
    # The highest trim point that was sent, acknowledged or not.
    trim_point: int = 0


def connect(port: int, basin: str) -> Client:
    key = {"s2-encryption-key": KEY} if BASINS[basin] else {}
    return Client(port, {"s2-basin": basin, "s2-format": "base64", **key})


def stream_path(stream: str) -> str:
    return f"/v1/streams/{quote(stream, safe='')}"


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def content_hash(record: dict[str, Any]) -> str:
    return hashlib.sha256(repr((record.get("headers") or [], record.get("body") or "")).encode()).hexdigest()


def next_batch(stream: Stream, rng: random.Random) -> list[dict[str, Any]]:
    if rng.random() < 0.01:
        return [{"body": encode(rng.randbytes(LARGEST_BODY))}]
    records: list[dict[str, Any]] = []
    for _ in range(rng.randint(1, 20)):
        headers = [[encode(rng.randbytes(3)), encode(rng.randbytes(rng.randrange(9)))] for _ in range(rng.randrange(3))]
        records.append({"headers": headers, "body": encode(rng.randbytes(rng.randrange(500)))})
    if rng.random() < 0.05:
        token = f"owner-{rng.randrange(1000)}".encode()
        records.insert(0, {"headers": [["", encode(b"fence")]], "body": encode(token)})
    if stream.trims and rng.random() < 0.1:
        point = rng.choice([rng.randint(0, stream.tail), stream.tail])
        stream.trim_point = max(stream.trim_point, point)
        records.append({"headers": [["", encode(b"trim")]], "body": encode(point.to_bytes(8, "big"))})
    return records


def write(port: int, streams: list[Stream], stop: threading.Event, rng: random.Random) -> None:
    """Appends to more and more of the streams, so that some are created during the copy."""
    clients = {basin: connect(port, basin) for basin in BASINS}
    started = time.monotonic()
    while not stop.wait(0.005):
        stream = rng.choice(streams[: 3 + int(time.monotonic() - started) // 3])
        records = next_batch(stream, rng)
        with suppress(*FAILURES):
            path = f"{stream_path(stream.name)}/records"
            response = clients[stream.basin].send("POST", path, {"records": records})
            if response.status != 200:
                continue
            ack = response.body
            stream.tail = ack["end"]["seq_num"]
            times = {ack["start"]["seq_num"]: ack["start"]["timestamp"], stream.tail - 1: ack["end"]["timestamp"]}
            for number, record in enumerate(records, ack["start"]["seq_num"]):
                stream.acknowledged[number] = (times.get(number), content_hash(record))


def view(server: Instance, stream: Stream) -> tuple[dict[int, tuple[int, str]], dict[str, Any]]:
    """The records of a stream, and everything else that a client can see of it."""
    client = connect(server.port, stream.basin)
    path = stream_path(stream.name)
    records: dict[int, tuple[int, str]] = {}
    start = 0
    while True:
        response = client.send("GET", f"{path}/records?seq_num={start}")
        batch = response.body
        check(response.status in (200, 416), f"{stream.name}: reading the {server.name} failed: {batch}")
        if not batch.get("records"):
            break
        for record in batch["records"]:
            records[record["seq_num"]] = (record["timestamp"], content_hash(record))
            start = record["seq_num"] + 1
    config = client.ok("GET", path).body
    fenced = client.send("POST", f"{path}/records", {"records": [{}], "fencing_token": "wrong"})
    return records, {
        "tail": client.ok("GET", f"{path}/records/tail").body,
        "token": (fenced.status, fenced.body),
        "retention": config["retention_policy"],
        "timestamping": config["timestamping"],
    }


def check(condition: bool, message: str) -> None:
    if not condition:
        raise RuntimeError(message)


def compare(source: Instance, target: Instance, stream: Stream) -> int:
    """Returns how many acknowledged records the target has."""
    (originals, expected), (copies, found) = view(source, stream), view(target, stream)
    check(found == expected, f"{stream.name}: the source has {expected}, the target {found}")
    for number in originals.keys() | copies.keys():
        # Either side may serve trimmed records for a while.
        is_trimmed = number < stream.trim_point and not (number in originals and number in copies)
        check(is_trimmed or originals.get(number) == copies.get(number), f"{stream.name}: record {number} differs")
    for number, (timestamp, content) in stream.acknowledged.items():
        if number in copies or number >= stream.trim_point:
            check(number in copies, f"{stream.name}: acknowledged record {number} is lost")
            is_same = copies[number][1] == content and timestamp in (None, copies[number][0])
            check(is_same, f"{stream.name}: acknowledged record {number} has changed")
    return len(stream.acknowledged.keys() & copies.keys())


def copy_with_kills(source: Instance, target: Instance, kills: int, seed: int) -> Row:
    rng = random.Random(seed)
    for basin, cipher in BASINS.items():
        defaults = {"retention_policy": {"age": 86400}, "timestamping": {"mode": "arrival"}}
        create_basin(source.port, basin, stream_cipher=cipher, default_stream_config=defaults)
    keys = target.directory / "keys.toml"
    keys.write_text("".join(f'{basin} = "{KEY}"\n' for basin, cipher in BASINS.items() if cipher))
    streams = [
        Stream(rng.choice(list(BASINS)), f"logs/{number} ü", trims=rng.random() < 0.5)
        for number in range(WRITERS * STREAMS_PER_WRITER)
    ]

    with ExitStack() as cleanup:

        def copier(name: str, *arguments: str) -> Process:
            command = [millrace(), "copy", source.url, target.url, "--keys", str(keys), *arguments]
            process = Process(name, target.directory, command)
            cleanup.callback(process.kill)
            process.start()
            return process

        stop = threading.Event()
        for number in range(WRITERS):
            arguments = (source.port, streams[number::WRITERS], stop, random.Random(rng.random()))
            writer = threading.Thread(target=write, args=arguments)
            writer.start()
            cleanup.callback(writer.join)
            cleanup.callback(stop.set)

        time.sleep(3)
        follower = copier("follow", "--follow")
        for number in range(kills):
            time.sleep(rng.uniform(1, 4))
            check(follower.is_running(), f"the copy ended:\n{follower.output()[-3000:]}")
            victim = (source, target, follower)[number % 3]
            progress(f"kill {number + 1} of {kills}: {victim.name}")
            victim.kill()
            time.sleep(rng.uniform(0, 2))
            victim.start()

        early = copier("early", "--finish")
        with suppress(RuntimeError):
            early.wait()
        check("the cut-over is refused" in early.output(), f"a cut-over under writes:\n{early.output()[-3000:]}")

        # The writers keep trying the old port, as clients do that were not told.
        follower.kill()
        source.kill()
        source.port = free_port()
        source.start()
        stop.set()
        # Kills before, during and after the opening of the streams.
        for _ in range(10):
            interrupted = copier("interrupted", "--finish", "--quiet-for", "0s")
            time.sleep(rng.uniform(0.05, 1.5))
            interrupted.kill()
        copier("finish", "--finish").wait()

    written = [stream for stream in streams if stream.acknowledged]
    present = sum(compare(source, target, stream) for stream in written)
    check(present > 0, "no record was acknowledged")
    total = sum(len(stream.acknowledged) for stream in written)
    return {"seed": str(seed), "equal streams": len(written), "records copied": present, "trimmed": total - present}


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--kills", 30, "kills of source, target and copier in turn")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="repeats the choices")


def run(options: Namespace) -> list[Table]:
    table = Table()
    for seed in range(options.seed, options.seed + options.rounds):
        progress(f"seed {seed}")
        with running(S2Lite(), options.dir) as source, running(Target(), options.dir) as target:
            table.add(copy_with_kills(source, target, options.kills, seed))
    return [table]


BENCHMARK = Benchmark("copy-kills", "a check: copies from s2 lite under writes and kills", add_options, run)
