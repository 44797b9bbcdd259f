"""The training run of dev/scripts/pgo.sh. The compiler treats code that it never reaches as cold."""

import os
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import followers
import locations
import nodes
import s2
import wrk
from http_client import Client
from options import Benchmark, add_number, directory
from posts import BASIN
from report import Table, progress
from servers import Instance, Server, unstarted

# Short enough for flushes and dormant streams.
SETTINGS = {"MILLRACE_FLUSH_INTERVAL": "3s", "MILLRACE_IDLE_TIMEOUT": "3s"}
SESSIONS = [
    "append --streams 100 --batch-records 1 --record-bytes 256 --in-flight 8",
    "append --streams 4 --batch-records 64 --record-bytes 1KiB --in-flight 4",
    "tail --streams 20 --readers 2 --batch-records 1 --record-bytes 200 --rate 400",
    "catch-up --streams 4 --readers 2 --batch-records 64 --record-bytes 1KiB --preload 48MiB --settle 200ms",
]


@contextmanager
def profiled(server: Server, options: Namespace) -> Iterator[Instance]:
    """Fails unless the nodes stop gracefully, which is when they write their profiles. Clients write none."""
    with unstarted(server, options.dir) as node:
        (node.directory / "token").touch(0o600)
        (node.directory / "token").write_text(locations.ROOT_TOKEN)
        os.environ["LLVM_PROFILE_FILE"] = f"{options.profiles or node.directory}/%p.profraw"
        node.start()
        os.environ["LLVM_PROFILE_FILE"] = os.devnull
        yield node
        pids = node.pids()
        node.stop()
        node.wait()
        for pid in pids if options.profiles else []:
            if not (profile := options.profiles / f"{pid}.profraw").exists() or not profile.stat().st_size:
                raise RuntimeError(f"{node.name} did not write {profile}; use the program of `pgo.sh instrument`")


def sessions(node: Instance, seconds: float, option: str) -> None:
    for command in SESSIONS:
        progress(f"{node.name}: {command} {option}")
        times = [] if command.startswith("catch-up") else ["--warm-up=0s", f"--duration={seconds}s"]
        s2.bench(node.port, *command.split(), option, *times)


def requests(node: Instance, seconds: float, protocol: followers.Events, method: str) -> None:
    """Followers, new streams, reads and appends over HTTP/1.1. `method` creates a stream with a record."""
    progress(f"{node.name}: {protocol.append.path}")
    protocol.create_stream(node.port)
    follow(node, protocol)
    nodes.create_streams(node, range(1, 4000), 64, replace(protocol.append, method=method))
    protocol.read_back(node.port, ((stream, 1) for stream in range(1, 200)))
    for connections, streams in [(1, 100), (64, 100), (256, 4000)]:
        wrk.send(node.port, protocol.append, connections=connections, streams=streams, seconds=seconds)


def follow(node: Instance, protocol: followers.Events) -> None:
    with ExitStack() as cleanup:
        readers = followers.Followers(protocol, node.port, cleanup)
        writer = readers.connect()
        for number in range(1, 200):
            writer.sendall(protocol.append_request(node.port, number))
            writer.recv(65536)
            readers.add()
            readers.wait_for(number)


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--seconds", 2, "duration of each timed load", minimum=0.1)
    parser.add_argument("--profiles", type=directory, metavar="DIR", help="where each node must write its profile")


def run(options: Namespace) -> list[Table]:
    os.environ.update(SETTINGS)
    with profiled(s2.Millrace(), options) as node:
        sessions(node, options.seconds, "--protocol=s2s")
        sessions(node, options.seconds, "--protocol=grpc")
    for protocol, method in [(followers.Millrace(), "POST"), (followers.MillraceDurable(), "PUT")]:
        with profiled(protocol, options) as node:
            requests(node, options.seconds, protocol, method)
    with profiled(s2.MillraceCluster(), options) as node:
        sessions(node, options.seconds, "--storage-class=express")
        requests(node, options.seconds / 2, followers.Millrace(), "POST")
    with profiled(nodes.Node("--auth=tokens", "--root-token-file=token"), options) as node:
        root = Client(node.port, locations.HEADERS)
        root.ok("PUT", f"/v1/basins/{BASIN}", {"config": {"create_stream_on_append": True}})
        nodes.create_streams(node, range(100), 64, locations.APPEND)
        scope = {"basins": {"prefix": ""}, "streams": {"prefix": "s-"}, "ops": ["append"]}
        token = root.ok("POST", "/v1/access-tokens", {"id": "writer", "scope": scope}).body["access_token"]
        append = replace(locations.APPEND, headers=locations.HEADERS | {"authorization": f"Bearer {token}"})
        wrk.send(node.port, append, connections=64, streams=100, seconds=options.seconds)
    return []


BENCHMARK = Benchmark("train", "the training run for profile-guided optimization", add_options, run)
