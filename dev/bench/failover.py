"""The pause in appends when the leader of three nodes is killed or stopped, beside NATS with three replicas."""

import json
import os
import signal
import socket
import time
from argparse import ArgumentParser, Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count, pairwise
from pathlib import Path
from statistics import median

from http_client import FAILURES, Client
from load import Load
from nats import NatsCluster, hello, publish, pull_all
from options import Benchmark, add_number, add_servers
from report import Row, Table, in_turns
from s2 import MillraceCluster, create_basin
from servers import Instance, Server, running

BASIN, STREAMS = "failover", 30
# A writer waits this long after an acknowledgement or an error, and this long for a response.
PAUSE_SECONDS, TIMEOUT_SECONDS = 0.05, 0.5
ENDINGS = {"killed": signal.SIGKILL, "stopped": signal.SIGTERM}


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


class Millrace(Cluster, MillraceCluster):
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


SERVERS = [Millrace(), Nats()]


def write(cluster: Cluster, port: int, stream: int, until: float) -> list[float]:
    """Returns when each record was acknowledged. It goes on beyond `until` for as long as one is not."""
    times: list[float] = []
    for _ in count():
        with suppress(*FAILURES):
            if cluster.append(port, stream, f"<{len(times)}>"):
                times.append(time.monotonic())
                if times[-1] > until:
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


def measure(cluster: Cluster, ending: str, options: Namespace) -> Row:
    with running(cluster, options.dir) as instance, ThreadPoolExecutor(STREAMS) as pool:
        cluster.prepare(instance.port, Load("", 0, 0, STREAMS))
        [leader] = [node for node in range(3) if cluster.leads(instance.port, node)]
        port, until = instance.port + (leader + 1) % 3, time.monotonic() + 3 + options.seconds
        writers = [pool.submit(write, cluster, port, stream, until) for stream in range(STREAMS)]
        time.sleep(3)
        os.kill(pid_of(instance, leader), ENDINGS[ending])
        times = [writer.result() for writer in writers]
        for acknowledged, stored in zip(times, cluster.bodies(port, 2 * max(map(len, times))), strict=True):
            cluster.compare_counts(sum(b"<%d>" % n in stored for n in range(len(acknowledged))), len(acknowledged))
    pauses = [max(later - earlier for earlier, later in pairwise(it)) for it in times]
    return {"leader": ending, "server": cluster.name, "median pause s": median(pauses), "longest pause s": max(pauses)}


def add_options(parser: ArgumentParser) -> None:
    add_servers(parser, SERVERS, has_earlier=False)
    add_number(parser, "--seconds", 12, "how long the writers go on after the leader's end")


def run(options: Namespace) -> list[Table]:
    clusters = [server for server in SERVERS if server.name in options.servers]
    return [Table(measure(it, ending, options) for ending in ENDINGS for it in in_turns(clusters, options.rounds))]


BENCHMARK = Benchmark("failover", "the pause when one of three nodes ends, beside NATS", add_options, run, rounds=5)
