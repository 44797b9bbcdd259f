"""Measures a copy from `s2 lite` against a plain read of it, and the copy's peak memory."""

import os
import shutil
import subprocess
import time
from argparse import ArgumentParser, Namespace
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from http_client import Client
from options import Benchmark, add_number
from processes import Process, peak_mib
from programs import find, millrace
from report import Row, Table, progress
from s2 import Millrace, S2Lite, create_basin
from servers import Instance, running

BASIN = "measured"
# Metered, which is the body and 8 bytes.
RECORD_BYTES = 1024
BATCH_RECORDS = 1000
LOADERS = 64
# The default of `millrace copy --jobs`.
READERS = 16
# Disk space per byte of records: `s2 lite` takes about five while it is loaded, the target up to two, and one is spare.
DISK_FACTOR = 8


class Target(Millrace):
    def command(self, directory: Path, port: int) -> list[str]:
        (directory / "store").mkdir(exist_ok=True)
        return [*super().command(directory, port), "--store", f"file://{directory}/store"]


def field(number: int, value: bytes) -> bytes:
    """A protobuf field of 128 to 16,383 bytes."""
    return bytes([number << 3 | 2, len(value) & 0x7F | 0x80, len(value) >> 7]) + value


def load(source: Instance, streams: int, records: int) -> None:
    create_basin(source.port, BASIN)
    batch = [field(1, field(3, os.urandom(RECORD_BYTES - 8))) for _ in range(BATCH_RECORDS)]

    def fill(first: int) -> None:
        client = Client(source.port, {"s2-basin": BASIN})
        for stream in range(first, streams, LOADERS):
            for done in range(0, records, BATCH_RECORDS):
                client.ok("POST", f"/v1/streams/{stream}/records", b"".join(batch[: records - done]))

    with ThreadPoolExecutor(LOADERS) as pool:
        list(pool.map(fill, range(LOADERS)))


def read(source: Instance, streams: int, records: int) -> float:
    """Seconds that curl takes to read every stream in a session and discard it."""
    url = f"{source.url}/v1/streams/[0-{streams - 1}]/records?seq_num=0&count={records}"
    headers = ["-H", f"s2-basin: {BASIN}", "-H", "content-type: s2s/proto"]
    options = ["--no-progress-meter", "--fail", "--fail-early", "--parallel", "--parallel-immediate"]
    command = [find("CURL", "curl", "s3"), *options, "--noproxy", "*", "--parallel-max", str(READERS), *headers, url]
    started = time.monotonic()
    if subprocess.run(command, stdout=subprocess.DEVNULL).returncode:
        raise RuntimeError("the plain read failed")
    return time.monotonic() - started


def measure(copier: Process) -> tuple[float, float]:
    """Its seconds and its peak resident memory in MiB."""
    started, peak = time.monotonic(), 0.0
    copier.start()
    try:
        while copier.is_running():
            peak = max(peak, peak_mib(copier.pid))
            time.sleep(0.02)
    finally:
        copier.kill()
    copier.wait()
    return time.monotonic() - started, peak


def one_round(options: Namespace) -> Row:
    streams = options.streams
    records = max(1, (options.mib << 20) // RECORD_BYTES // streams)
    mib = records * streams * RECORD_BYTES / 2**20
    with running(S2Lite(), options.dir) as source, running(Target(), options.dir) as target:
        progress(f"loading {mib:.0f} MiB: {streams} streams of {records} records")
        load(source, streams, records)
        # The first read may compete with the source's compaction.
        reading = min(read(source, streams, records) for _ in range(2))
        command = [millrace(), "copy", source.url, target.url]
        copying, peak = measure(Process("copy", target.directory, command))
        finishing, finish_peak = measure(Process("finish", target.directory, [*command, "--finish"]))
    return {
        "plain read s": reading,
        "copy s": copying,
        "copy MiB/s": mib / copying,
        "% of the read rate": 100 * reading / copying,
        "copy peak MiB": peak,
        "cut-over s": finishing,
        "cut-over peak MiB": finish_peak,
    }


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--mib", 1024, "MiB of records")
    add_number(parser, "--streams", 8, "streams that share them")


def run(options: Namespace) -> list[Table]:
    needed, free = options.mib * DISK_FACTOR, shutil.disk_usage(options.dir).free >> 20
    if free < needed:
        raise RuntimeError(f"--mib {options.mib} needs {needed} MiB in {options.dir} (--dir), which has {free} free")
    return [Table(one_round(options) for _ in range(options.rounds))]


BENCHMARK = Benchmark("copy", "`millrace copy` from s2 lite, beside a plain read", add_options, run)
