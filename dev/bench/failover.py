"""The pause of streams when one of three nodes is killed, frozen or stopped, beside NATS with three replicas."""

import json
import os
import shlex
import signal
import socket
import time
from argparse import ArgumentParser, Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count, pairwise, product
from pathlib import Path
from statistics import median

from http_client import FAILURES, Client
from load import Load
from nats import NatsCluster, hello, publish, pull_all
from options import Benchmark, add_number, add_servers
from report import Row, Table, in_turns
from s2 import MillraceCluster, create_basin
from s3 import Delay, s3_server, store_url
from servers import Instance, Server, running

BASIN, STREAMS = "failover", 30
# A writer waits this long after an acknowledgement or an error, and this long for a response.
PAUSE_SECONDS, TIMEOUT_SECONDS = 0.05, 0.5
ENDINGS = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP, "stopped": signal.SIGTERM}
# Counted from the leader of the metadata.
VICTIMS = {"leader": 0, "other": 1}


class Cluster(Server):
    """Node N, counted from 0, serves clients on the instance's port plus N."""

    def leads(self, port: int, node: int) -> bool:
        raise NotImplementedError

    def append(self, port: int, stream: int, body: str) -> bool:
        """Makes one attempt on a new connection, and returns whether it was acknowledged."""
        raise NotImplementedError

    def bodies(self, port: int, most: int) -> list[bytes]:
        """For each stream, bytes that contain all its records."""
        raise NotImplementedError

    def follow(self, port: int, stream: int, until: float) -> list[float]:
        """Returns when records arrived at a follower, until one has after `until`. Empty if that is not measured."""
        return []


class Millrace(Cluster, MillraceCluster):
    """Takes nine ports. Its timeouts are the defaults, and all nodes own streams although the load is light."""

    def stores(self, directory: Path) -> list[str]:
        return ["--express=disk://1,disk://2,disk://3"]

    def command(self, directory: Path, port: int) -> list[str]:
        def address(offset: int) -> str:
            return f"127.0.0.1:{port + offset}"

        peers = ",".join(f"{node + 1}={address(3 + node)}" for node in range(3))
        shared = [f"--peers={peers}", "--cluster-plain", "--channels-in-use-min=3", *self.stores(directory)]
        script = "trap 'kill $nodes; wait' INT TERM; "
        for node in range(3):
            ports = [f"--{name}-addr={address(3 * n + node)}" for n, name in enumerate(["http", "cluster", "forward"])]
            own = [f"--node-id={node + 1}", f"--data-dir={directory}/node-{node + 1}", *ports]
            script += shlex.join([self.program(), "server", *own, *shared]) + ' & nodes="$nodes $!"; '
        return ["sh", "-c", script + "wait"]

    def is_ready(self, port: int) -> bool:
        return all(Client(port + node).send("GET", "/readyz").status == 200 for node in range(3))

    def follow(self, port: int, stream: int, until: float) -> list[float]:
        client, start = Client(port, {"s2-basin": BASIN}), 0
        times: list[float] = []
        while not times or times[-1] < until:
            page = client.send("GET", f"/v1/streams/{stream}/records?seq_num={start}&wait=30&count=1000")
            if page.status == 200 and page.body["records"]:
                start += len(page.body["records"])
                times.append(time.monotonic())
            elif time.monotonic() > until + 60:
                raise RuntimeError(f"{self.name}: stream {stream} cannot be read: {page.body}")
            else:
                time.sleep(PAUSE_SECONDS)
        return times

    def prepare(self, port: int, load: Load) -> None:
        MillraceCluster.prepare(self, port, load)
        create_basin(port, BASIN)

    def leads(self, port: int, node: int) -> bool:
        return b"\nmillrace_raft_leads 1" in Client(port + node).ok("GET", "/metrics").body

    def append(self, port: int, stream: int, body: str) -> bool:
        client = Client(port, {"s2-basin": BASIN})
        client.connection.timeout = TIMEOUT_SECONDS
        return client.send("POST", f"/v1/streams/{stream}/records", {"records": [{"body": body}]}).status == 200

    def bodies(self, port: int, most: int) -> list[bytes]:
        client, found = Client(port, {"s2-basin": BASIN}), [b""] * STREAMS
        for stream in range(STREAMS):
            start = 0
            while (page := client.send("GET", f"/v1/streams/{stream}/records?seq_num={start}")).status == 200:
                found[stream] += json.dumps(page.body).encode()
                start += len(page.body["records"])
        return found


class MillraceOnBucket(Millrace):
    """Has no other store than a bucket with the latency of S3 Standard."""

    store_port = 0

    def __init__(self) -> None:
        super().__init__()
        self.name = "millrace-3-bucket"

    def stores(self, directory: Path) -> list[str]:
        return ["--store", store_url(self.store_port, directory.name)]


class Nats(Cluster, NatsCluster):
    def leads(self, port: int, node: int) -> bool:
        return bool(Client(port + 6 + node).ok("GET", "/jsz").body["meta_cluster"]["leader"] == f"node-{node + 1}")

    def append(self, port: int, stream: int, body: str) -> bool:
        inbox = b"stored.%d" % time.monotonic_ns()
        with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as server, server.makefile("rb") as lines:
            greeting = hello(inbox).replace(b'"headers"', b'"no_responders":true,"headers"')
            server.sendall(greeting + publish(b"records.%d" % stream, inbox, body.encode()))
            reply = next((line for line in lines if line.startswith((b"MSG", b"HMSG"))), b"")
            return reply.startswith(b"MSG") and b'"error"' not in next(lines)

    def bodies(self, port: int, most: int) -> list[bytes]:
        return pull_all(port, STREAMS, most, self.routing_seconds)


ON_BUCKET = MillraceOnBucket()
SERVERS = [Millrace(), ON_BUCKET, Nats()]


def write(cluster: Cluster, port: int, stream: int, until: float) -> list[float]:
    """Returns when each record was acknowledged. It goes on beyond `until` for as long as one is not."""
    times: list[float] = []
    for _ in count():
        with suppress(*FAILURES):
            if cluster.append(port, stream, f"<{len(times)}>"):
                times.append(time.monotonic())
                # Followers end with a record from after `until`.
                if times[-1] > until + 2 * TIMEOUT_SECONDS:
                    break
        if time.monotonic() > until + 60:
            raise RuntimeError(f"{cluster.name}: stream {stream} takes no appends")
        time.sleep(PAUSE_SECONDS)
    return times


def pid_of(instance: Instance, node: int) -> int:
    """The process that has the node's port open."""
    wanted = f":{instance.port + node:04X} 00000000:0000 0A "
    [inode] = [line.split()[9] for line in Path("/proc/net/tcp").read_text().splitlines() if wanted in line]
    for pid in instance.pids()[1:]:
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                if os.readlink(descriptor) == f"socket:[{inode}]":
                    return pid
    raise RuntimeError(f"{instance.name}: no process of node {node + 1}")


def longest_gaps(times: list[list[float]]) -> list[float]:
    return [max(later - earlier for earlier, later in pairwise(it)) for it in times if it]


def measure(cluster: Cluster, victim: str, ending: str, options: Namespace) -> Row:
    with running(cluster, options.dir) as instance, ThreadPoolExecutor(2 * STREAMS) as pool:
        cluster.prepare(instance.port, Load("", 0, 0, STREAMS))
        [leader] = [node for node in range(3) if cluster.leads(instance.port, node)]
        port, until = instance.port + (leader + 2) % 3, time.monotonic() + 3 + options.seconds
        pid = pid_of(instance, (leader + VICTIMS[victim]) % 3)
        writers = [pool.submit(write, cluster, port, stream, until) for stream in range(STREAMS)]
        followers = [pool.submit(cluster.follow, port, stream, until) for stream in range(STREAMS)]
        time.sleep(3)
        os.kill(pid, ENDINGS[ending])
        times = [writer.result() for writer in writers]
        delays = longest_gaps([follower.result() for follower in followers])
        if ending == "frozen":
            os.kill(pid, signal.SIGKILL)
        for acknowledged, stored in zip(times, cluster.bodies(port, 2 * max(map(len, times))), strict=True):
            cluster.compare_counts(sum(b"<%d>" % n in stored for n in range(len(acknowledged))), len(acknowledged))
        instance.kill()
    pauses = longest_gaps(times)
    row: Row = {"node": f"{victim} {ending}", "server": cluster.name}
    row |= {"median pause s": median(pauses), "longest pause s": max(pauses)}
    return row | ({"longest follower pause s": max(delays)} if delays else {})


def add_options(parser: ArgumentParser) -> None:
    add_servers(parser, SERVERS, has_earlier=False)
    add_number(parser, "--seconds", 4, "the least time for which the writers go on after the node's end")
    for flag, all_of_them in [("--victims", list(VICTIMS)), ("--endings", list(ENDINGS))]:
        parser.add_argument(flag, nargs="+", choices=all_of_them, default=all_of_them, help="default: all")


def run(options: Namespace) -> list[Table]:
    clusters = [server for server in SERVERS if server.name in options.servers]
    with ExitStack() as stack:
        if ON_BUCKET in clusters:
            bucket = stack.enter_context(s3_server(options.dir))
            ON_BUCKET.store_port = stack.enter_context(running(Delay(bucket, "standard"), options.dir)).port
        runs = product(options.endings, options.victims, in_turns(clusters, options.rounds))
        return [Table(measure(it, victim, ending, options) for ending, victim, it in runs)]


BENCHMARK = Benchmark("failover", "the pause when one of three nodes ends, beside NATS", add_options, run, rounds=5)
