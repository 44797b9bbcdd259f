"""Measures a copy from `s2 lite` against a plain read of it, and the copy's peak memory."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from servers import Client, Process, Server

BASIN = "measured"
# Metered, which is the body and 8 bytes.
RECORD_BYTES = 1024
BATCH_RECORDS = 1000
LOADERS = 64
# The default of `millrace copy --jobs`.
READERS = 16


def field(number: int, value: bytes) -> bytes:
    """A protobuf field of 128 to 16,383 bytes."""
    return bytes([number << 3 | 2, len(value) & 0x7F | 0x80, len(value) >> 7]) + value


def load(source: Server, streams: int, records: int) -> None:
    Client(source.port, "").ok("POST", "basins", {"basin": BASIN, "config": {"create_stream_on_append": True}})
    batch = [field(1, field(3, os.urandom(RECORD_BYTES - 8))) for _ in range(BATCH_RECORDS)]

    def fill(first: int) -> None:
        client = Client(source.port, BASIN)
        for stream in range(first, streams, LOADERS):
            for done in range(0, records, BATCH_RECORDS):
                client.ok("POST", f"streams/{stream}/records", b"".join(batch[: records - done]))

    with ThreadPoolExecutor(LOADERS) as pool:
        list(pool.map(fill, range(LOADERS)))


def read(source: Server, streams: int, records: int) -> float:
    """Seconds that curl takes to read every stream in a session and discard it."""
    url = f"{source.url}/v1/streams/[0-{streams - 1}]/records?seq_num=0&count={records}"
    headers = ["-H", f"s2-basin: {BASIN}", "-H", "content-type: s2s/proto"]
    options = ["--no-progress-meter", "--fail", "--fail-early", "--parallel", "--parallel-immediate"]
    started = time.monotonic()
    command = ["curl", *options, "--noproxy", "*", "--parallel-max", str(READERS), *headers, url]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - started


def measure(copier: Process) -> tuple[float, float]:
    """Its seconds and its peak resident memory in MiB."""
    started, peak = time.monotonic(), 0.0
    copier.start()
    try:
        while copier.process and copier.is_running():
            with suppress(OSError):
                for line in Path(f"/proc/{copier.process.pid}/status").read_text().splitlines():
                    if line.startswith("VmHWM:"):
                        peak = int(line.split()[1]) / 1024
            time.sleep(0.02)
    finally:
        copier.kill()
    copier.wait()
    return time.monotonic() - started, peak


def run(program: str, source: Server, target: Server, directory: Path, mib: int, streams: int) -> None:
    records = max(1, (mib << 20) // RECORD_BYTES // streams)
    total = records * streams * RECORD_BYTES / (1 << 20)
    print(f"loading {total:.0f} MiB: {streams} streams of {records} records", flush=True)
    load(source, streams, records)
    # The first read may compete with the source's compaction.
    reading = min(read(source, streams, records) for _ in range(2))
    print(f"plain read: {reading:.1f} s, {total / reading:.1f} MiB/s", flush=True)
    command = [program, "copy", source.url, target.url]
    seconds, peak = measure(Process("copy", directory, command))
    share = f"{100 * reading / seconds:.0f} % of the read rate"
    print(f"copy and verify: {seconds:.1f} s, {total / seconds:.1f} MiB/s, {share}, peak {peak:.0f} MiB", flush=True)
    seconds, peak = measure(Process("finish", directory, [*command, "--finish"]))
    print(f"cut-over: {seconds:.1f} s, peak {peak:.0f} MiB")
