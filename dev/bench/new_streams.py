"""Each request creates a stream with one record, beside Electric's server."""

from argparse import ArgumentParser, Namespace
from dataclasses import replace

import posts
import s2
from nodes import create_streams
from options import Benchmark, add_number, add_servers
from processes import stolen_seconds
from report import Row, Table, in_turns
from servers import running

SERVERS: list[posts.PostServer] = [posts.Millrace(), posts.MillraceDurable(), posts.Electric()]
WARM_UP_STREAMS = 1000


def measure(server: posts.PostServer, options: Namespace) -> Row:
    request = replace(server.append, method="PUT") if isinstance(server, posts.DurablePosts) else server.append
    total = WARM_UP_STREAMS + options.streams
    with running(server, options.dir) as instance:
        instance.reset_peak()
        if isinstance(server, s2.Millrace):
            s2.create_basin(instance.port, posts.BASIN)
        create_streams(instance, range(WARM_UP_STREAMS), options.connections, request)
        before, stolen_before = instance.cpu_seconds(), stolen_seconds()
        sent = create_streams(instance, range(WARM_UP_STREAMS, total), options.connections, request)
        row: Row = {
            "streams/s": sent.requests / sent.seconds,
            "p50 ms": sent.p50_ms,
            "p99 ms": sent.p99_ms,
            "CPU µs/stream": 1e6 * (instance.cpu_seconds() - before) / sent.requests,
            "peak MiB": instance.peak_mib(),
            "stolen cores": (stolen_seconds() - stolen_before) / sent.seconds,
        }
        server.read_back(instance.port, ((stream, 1) for stream in range(total)))
    return row


def add_options(parser: ArgumentParser) -> None:
    add_servers(parser, SERVERS)
    add_number(parser, "--streams", 15_000, "new streams in a run; Electric keeps a file open for each")
    add_number(parser, "--connections", 256, "each has one request in flight")


def run(options: Namespace) -> list[Table]:
    servers = [server for server in SERVERS if server.name in options.servers]
    servers += [posts.Millrace(options.earlier)] if options.earlier else []
    load = f"{options.connections:,} connections, {options.streams:,} streams"
    return [
        Table({"load": load, "server": it.name, **measure(it, options)} for it in in_turns(servers, options.rounds))
    ]


BENCHMARK = Benchmark("new-streams", "a new stream per request, beside Electric's server", add_options, run, rounds=5)
