"""Work queues beside Redis and NATS: jobs per second, and the delay from an append to its handler."""

import asyncio
import random
import time
from argparse import ArgumentParser, Namespace
from statistics import median

from options import Benchmark, add_number, add_servers, at_least
from queue_servers import RECORD, Link, Millrace, Nats, QueueServer, Redis
from report import Row, Table, in_turns
from servers import running
from synced import HELD_UP_MS, syncs_held_up

SERVERS: list[QueueServer] = [Millrace(), Redis(), Nats()]
RECORDS, STREAMS_MAX = 3, 10_000
SAMPLES = 300


async def drain(server: QueueServer, port: int, workers: int, records: int) -> float:
    """Returns the seconds until the last acknowledgement. Fails unless every record came once and intact."""
    names: list[object] = []

    async def work(link: Link) -> float:
        ended = 0.0
        job = None
        while job := job or await link.claim():
            names.append(job.name if job.body == RECORD else None)
            job = await link.ack_and_claim(job)
            ended = time.perf_counter()
        link.writer.close()
        return ended

    links = [await server.connect(port) for _ in range(workers)]
    began = time.perf_counter()
    seconds = max(await asyncio.gather(*map(work, links))) - began
    server.compare_counts(len(set(names) - {None}), records)
    server.compare_counts(len(names), records)
    return seconds


async def time_jobs(server: QueueServer, port: int, count: int) -> tuple[list[float], list[float]]:
    """The milliseconds from each append to its job, and those of each acknowledgement."""
    writer, worker = await server.connect(port), await server.connect(port)
    delays, acks = [], []
    for number in range(count):
        claim = asyncio.create_task(worker.claim())
        await asyncio.sleep(random.uniform(0.002, 0.02))
        sent = time.perf_counter()
        append = asyncio.create_task(writer.append(number % 10))
        if not (job := await claim):
            raise RuntimeError(f"{server.name} delivered no job within a second")
        delays.append(1000 * (time.perf_counter() - sent))
        await append
        sent = time.perf_counter()
        await worker.ack(job)
        acks.append(1000 * (time.perf_counter() - sent))
    writer.writer.close()
    worker.writer.close()
    return sorted(delays), acks


def about(server: QueueServer, options: Namespace) -> Row:
    with running(server, options.dir) as node:
        server.create_queue(node.port)
        with syncs_held_up(node.pids()) as is_held:
            is_late = median(asyncio.run(time_jobs(server, node.port, 9))[1]) > HELD_UP_MS / 2
    synced = "unknown" if not is_held else "yes" if is_late else "no"
    return {"server": server.name, "version": server.version(), "syncs a worker's acknowledgement": synced}


def measure_delay(server: QueueServer, options: Namespace) -> Row:
    with running(server, options.dir) as node:
        server.create_queue(node.port)
        delays, _ = asyncio.run(time_jobs(server, node.port, SAMPLES))
    return {"to handler p50 ms": delays[SAMPLES // 2], "to handler p99 ms": delays[SAMPLES * 99 // 100]}


def measure_rate(server: QueueServer, workers: int, options: Namespace) -> Row:
    streams = min(options.streams * workers, STREAMS_MAX)
    with running(server, options.dir) as node:
        server.create_queue(node.port)
        server.fill(node.port, streams, RECORDS * streams)
        cpu = node.cpu_seconds()
        seconds = asyncio.run(drain(server, node.port, workers, RECORDS * streams))
        cpu = node.cpu_seconds() - cpu
    return {"jobs/s": RECORDS * streams / seconds, "CPU µs/job": 1e6 * cpu / (RECORDS * streams)}


def add_options(parser: ArgumentParser) -> None:
    add_servers(parser, SERVERS)
    add_number(parser, "--streams", 500, f"per worker and {STREAMS_MAX:,} at most, with {RECORDS} records each")
    text = "each has a connection (default: 1 8 128)"
    parser.add_argument("--workers", nargs="+", type=at_least(1), default=[1, 8, 128], metavar="N", help=text)


def run(options: Namespace) -> list[Table]:
    servers = [server for server in SERVERS if server.name in options.servers]
    servers += [Millrace(release=options.earlier)] if options.earlier else []
    synced, rates = Table(about(server, options) for server in servers), Table()
    for workers in options.workers:
        for server in in_turns(servers, options.rounds):
            load = f"{workers} worker{'s' * (workers > 1)}"
            rates.add({"load": load, "server": server.name, **measure_rate(server, workers, options)})
    delays = Table({"server": it.name, **measure_delay(it, options)} for it in in_turns(servers, options.rounds))
    return [synced, delays, rates]


BENCHMARK = Benchmark("queues", "work queues, beside Redis and NATS", add_options, run, rounds=5)
