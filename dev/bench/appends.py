"""Single-record appends beside other servers: pipelined (`compare`), and one per POST (`unary`)."""

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path

import posts
import s2
from load import Load
from nats import Nats, NatsCluster
from options import Benchmark, add_number, add_servers, at_least
from processes import stolen_seconds
from redis import Redis
from report import Row, Table, in_turns, progress
from servers import Server, running
from synced import waits_for_sync

PIPELINED = [s2.Millrace(), s2.MillraceCluster(), s2.S2Lite(), Nats(), NatsCluster(), Redis()]
UNARY = [posts.Millrace(), posts.MillraceDurable(), posts.Electric(), posts.S2Lite()]


def measure(server: Server, load: Load, parent: Path) -> Row:
    with running(server, parent) as instance:
        # Electric's server briefly holds its whole preallocated log in memory while it starts.
        instance.reset_peak()
        server.prepare(instance.port, load)
        before, stolen_before = instance.cpu_seconds(), stolen_seconds()
        answers = server.drive(instance.port, load)
        cpu, stolen = instance.cpu_seconds() - before, stolen_seconds() - stolen_before
        peak = instance.peak_mib()
        server.verify(instance.port, load, answers)
    return {
        "records/s": answers.records_s,
        "p50 ms": answers.ack_p50_ms,
        "p99 ms": answers.ack_p99_ms,
        "CPU µs/append": 1e6 * cpu / answers.appends,
        "peak MiB": peak,
        "server cores": cpu / (load.warm_up + load.duration),
        "client cores": answers.client_cores,
        "stolen cores": stolen / (load.warm_up + load.duration),
    }


def run(known: Sequence[Server], earlier: Server, loads: list[Load], options: Namespace) -> list[Table]:
    servers = [server for server in known if server.name in options.servers] + ([earlier] if options.earlier else [])
    versions = {server: server.version() for server in servers}
    progress("checking that each server syncs before it acknowledges")
    about, results = Table(), Table()
    for server, version in versions.items():
        synced = {True: "yes", False: "NO", None: "unknown"}[waits_for_sync(server, options.dir)]
        about.add({"server": server.name, "version": version, "durability": server.durability, "synced first": synced})
    for load in loads:
        for server in in_turns(servers, options.rounds):
            results.add({"load": load.name, "server": server.name, **measure(server, load, options.dir)})
    return [about, results]


def add_times(parser: ArgumentParser) -> None:
    add_number(parser, "--seconds", 10, "measured time of a run", minimum=0.1)
    add_number(parser, "--warm-up", 2, "seconds before the measured time", minimum=0.0)


def compare_options(parser: ArgumentParser) -> None:
    add_servers(parser, PIPELINED)
    add_times(parser)


def compare(options: Namespace) -> list[Table]:
    loads = [
        Load("1,000 appends a second", options.warm_up, options.seconds, rate=1000),
        Load("8 in flight per stream", options.warm_up, options.seconds),
    ]
    return run(PIPELINED, s2.Millrace(options.earlier), loads, options)


def unary_options(parser: ArgumentParser) -> None:
    add_servers(parser, UNARY)
    add_times(parser)
    names, text = ("CONNECTIONS", "STREAMS"), "can be repeated (default: 64 100, and 256 10000)"
    parser.add_argument("--load", nargs=2, type=at_least(1), action="append", metavar=names, help=text)


def unary(options: Namespace) -> list[Table]:
    loads = [
        Load(f"{count:,} connections, {streams:,} streams", options.warm_up, options.seconds, streams, in_flight=count)
        for count, streams in options.load or [(64, 100), (256, 10_000)]
    ]
    return run(UNARY, posts.Millrace(options.earlier), loads, options)


BENCHMARKS = [
    Benchmark("compare", "pipelined small appends, beside s2 lite, NATS and Redis", compare_options, compare, rounds=3),
    Benchmark("unary", "one record per POST, beside Electric's server and s2 lite", unary_options, unary, rounds=5),
]
