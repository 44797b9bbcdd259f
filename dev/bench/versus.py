"""Workloads of `millrace bench` on Millrace and `s2 lite`."""

from argparse import ArgumentParser, Namespace
from contextlib import ExitStack
from functools import partial

from options import Benchmark, add_number, add_servers
from report import Row, Table, in_turns
from s2 import Millrace, S2Lite, bench
from servers import Instance, running

SERVERS = [Millrace(), S2Lite()]
SMALL = [
    "append --streams 100 --batch-records 1 --record-bytes 256 --rate 1000",
    "tail --streams 20 --readers 2 --batch-records 1 --record-bytes 200 --rate 400",
    "tail --streams 4 --readers 3 --batch-records 16 --record-bytes 1KiB --rate-bytes 8MiB",
    "append --streams 100 --batch-records 1 --record-bytes 256 --in-flight 8",
]
LARGE = [
    "append --record-bytes 1KiB --batch-records 64",
    "append --record-bytes 8KiB --batch-records 16",
    "catch-up --record-bytes 1KiB --batch-records 64 --preload 128MiB",
    "catch-up --record-bytes 8KiB --batch-records 16 --preload 256MiB",
]
FAN_OUT = [
    "tail --streams 1 --readers 1000 --rate 50 --batch-records 1 --connections 10",
    "tail --streams 1 --readers 10000 --rate 5 --batch-records 1 --connections 100",
]


def add_options(parser: ArgumentParser) -> None:
    add_servers(parser, SERVERS)
    add_number(parser, "--seconds", 5, "measured time of a run", minimum=0.1)


def measure(command: str, instance: Instance, seconds: float) -> Row:
    times = [] if command.startswith("catch-up") else ["--warm-up=1s", f"--duration={seconds}s"]
    measured = bench(instance.port, *command.split(), *times, f"--server-pid={instance.pid}")
    flow = measured["catch_up"] or measured["append"]
    row: Row = {
        "command": f"`{command}`",
        "server": instance.name,
        "CPU s/GiB": measured["server"]["cpu_s_per_gib"],
        "records/s": flow["records_s"],
        "p50 ms": flow["latency"]["p50_ms"],
        "p99 ms": flow["latency"]["p99_ms"],
        "peak MiB": measured["server"]["peak_bytes"] / 2**20,
    }
    if measured["tail"]:
        row |= {f"delivery {rank} ms": measured["tail"]["latency"][f"{rank}_ms"] for rank in ("p50", "p99")}
    return row


def run(commands: list[str], options: Namespace) -> list[Table]:
    servers = [server for server in SERVERS if server.name in options.servers]
    servers += [Millrace(options.earlier)] if options.earlier else []
    table = Table()
    for command in commands:
        with ExitStack() as stack:
            instances = [stack.enter_context(running(server, options.dir)) for server in servers]
            for instance in in_turns(instances, options.rounds):
                table.add(measure(command, instance, options.seconds))
    return [table]


BENCHMARKS = [
    Benchmark(name, f"{summary}, beside s2 lite", add_options, partial(run, commands), rounds=5)
    for name, summary, commands in [
        ("small", "small appends, with and without followers", SMALL),
        ("large", "large batches and catch-up reads", LARGE),
        ("fan-out", "1,000 and 10,000 followers of one stream", FAN_OUT),
    ]
]
