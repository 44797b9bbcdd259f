"""Copies from `s2 lite` under writes while all three processes are killed, cuts over, and compares every record."""

import base64
import hashlib
import random
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from servers import FAILURES, Client, Process, Server, free_port, stream_path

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
    clients = {basin: Client(port, basin, KEY if cipher else None) for basin, cipher in BASINS.items()}
    started = time.monotonic()
    while not stop.wait(0.005):
        stream = rng.choice(streams[: 3 + int(time.monotonic() - started) // 3])
        records = next_batch(stream, rng)
        with suppress(*FAILURES):
            path = f"{stream_path(stream.name)}/records"
            status, ack = clients[stream.basin].send("POST", path, {"records": records})
            if status != 200:
                continue
            stream.tail = ack["end"]["seq_num"]
            times = {ack["start"]["seq_num"]: ack["start"]["timestamp"], stream.tail - 1: ack["end"]["timestamp"]}
            for number, record in enumerate(records, ack["start"]["seq_num"]):
                stream.acknowledged[number] = (times.get(number), content_hash(record))


def view(server: Server, stream: Stream) -> tuple[dict[int, tuple[int, str]], dict[str, Any]]:
    """The records of a stream, and everything else that a client can see of it."""
    client = Client(server.port, stream.basin, KEY if BASINS[stream.basin] else None)
    path = stream_path(stream.name)
    records: dict[int, tuple[int, str]] = {}
    start = 0
    while True:
        status, batch = client.send("GET", f"{path}/records?seq_num={start}")
        check(status in (200, 416), f"{stream.name}: reading the {server.name} failed: {batch}")
        if not batch.get("records"):
            break
        for record in batch["records"]:
            records[record["seq_num"]] = (record["timestamp"], content_hash(record))
            start = record["seq_num"] + 1
    config = client.ok("GET", path)
    return records, {
        "tail": client.ok("GET", f"{path}/records/tail"),
        "token": client.send("POST", f"{path}/records", {"records": [{}], "fencing_token": "wrong"}),
        "retention": config["retention_policy"],
        "timestamping": config["timestamping"],
    }


def check(condition: bool, message: str) -> None:
    if not condition:
        raise RuntimeError(message)


def compare(source: Server, target: Server, stream: Stream) -> int:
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


def run(program: str, source: Server, target: Server, directory: Path, kills: int, seed: int) -> None:
    rng = random.Random(seed)
    for basin, cipher in BASINS.items():
        defaults = {"retention_policy": {"age": 86400}, "timestamping": {"mode": "arrival"}}
        config = {"stream_cipher": cipher, "create_stream_on_append": True, "default_stream_config": defaults}
        Client(source.port, "").ok("POST", "basins", {"basin": basin, "config": config})
    keys = directory / "keys.toml"
    keys.write_text("".join(f'{basin} = "{KEY}"\n' for basin, cipher in BASINS.items() if cipher))
    streams = [
        Stream(rng.choice(list(BASINS)), f"logs/{number} ü", trims=rng.random() < 0.5)
        for number in range(WRITERS * STREAMS_PER_WRITER)
    ]

    with ExitStack() as cleanup:

        def copier(name: str, *arguments: str) -> Process:
            command = [program, "copy", source.url, target.url, "--keys", str(keys), *arguments]
            process = Process(name, directory, command)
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
            print(f"kill {number + 1} of {kills}: {victim.name}", flush=True)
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
    print(f"{len(written)} streams are equal: {present} of {total} acknowledged records, and the others were trimmed")
