"""Many followed streams with a short TTL, and what their renewals cost another tenant."""

import re
import select
import socket
import time
from argparse import ArgumentParser, Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from multiprocessing import get_context
from multiprocessing.synchronize import Event

import s2
from http_client import Client
from options import Benchmark, add_number
from report import Row, Table, progress
from servers import running

FOLLOWERS_PER_CONNECTION = 250
APPENDS_PER_SECOND = 200
# HTTP/2 frame types and flags.
HEADERS, SETTINGS, PING, WINDOW_UPDATE = 1, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4


class Http2:
    """Just enough HTTP/2 to keep requests without a body open. Responses are counted, not decoded."""

    def __init__(self, port: int) -> None:
        self.socket, self.unread = socket.create_connection(("127.0.0.1", port), 60), b""
        self.requests = self.responses = 0
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(SETTINGS, 0, 0, b"")
        self.send(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big"))

    def send(self, kind: int, flags: int, stream: int, body: bytes) -> None:
        self.socket.sendall(len(body).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + body)

    def request_all(self, method: str, paths: list[str], headers: dict[str, str]) -> None:
        for path in paths:
            fields = {":method": method, ":scheme": "http", ":authority": "127.0.0.1", ":path": path} | headers
            block = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields.items())
            self.send(HEADERS, END_STREAM | END_HEADERS, 2 * self.requests + 1, block.encode())
            self.requests += 1
        while self.responses < self.requests:
            self.receive()

    def receive(self) -> None:
        if not (received := self.socket.recv(1 << 16)):
            raise RuntimeError("the server closed the followers' connection")
        self.unread += received
        while len(self.unread) >= (end := 9 + int.from_bytes(self.unread[:3], "big")):
            frame, self.unread = self.unread[:end], self.unread[end:]
            self.responses += frame[3] == HEADERS
            if frame[3] in (SETTINGS, PING) and not frame[4] & ACK:
                self.send(frame[3], ACK, 0, frame[9:] if frame[3] == PING else b"")


def follow(port: int, count: int, headers: dict[str, str], ready: Event) -> None:
    """Creates the streams and follows them until this process is killed."""
    readable, starts = select.epoll(), list(range(0, count, FOLLOWERS_PER_CONNECTION))
    connections: dict[int, Http2] = {}
    while True:
        if starts:
            start, connection = starts.pop(), Http2(port)
            names = range(start, min(count, start + FOLLOWERS_PER_CONNECTION))
            connection.request_all("PUT", [f"/b/busy-tenant/v1/stream/{name}" for name in names], headers)
            events = {"s2-basin": "busy-tenant", "accept": "text/event-stream"}
            connection.request_all("GET", [f"/v1/streams/{name}/records?seq_num=0" for name in names], events)
            connections[connection.socket.fileno()] = connection
            readable.register(connection.socket, select.EPOLLIN)
        else:
            ready.set()
            time.sleep(0.05)
        for descriptor, _ in readable.poll(0):
            connections[descriptor].receive()


def append_p99_ms(port: int, name: str, headers: dict[str, str], seconds: float) -> float:
    client = Client(port, headers | {"content-type": "application/json"})
    path, latencies, end = f"/b/quiet-tenant/v1/stream/{name}", [], time.perf_counter() + seconds
    client.ok("PUT", path)
    while (sent := time.perf_counter()) < end:
        client.ok("POST", path, "x" * 200)
        latencies.append(time.perf_counter() - sent)
        time.sleep(1 / APPENDS_PER_SECOND)
    return 1000 * sorted(latencies)[len(latencies) * 99 // 100]


def measure(count: int, headers: dict[str, str], options: Namespace) -> Row:
    with running(s2.Millrace(), options.dir) as instance, ExitStack() as cleanup:
        for basin in "busy-tenant", "quiet-tenant":
            s2.create_basin(instance.port, basin)
        context = get_context("fork")
        ready = context.Event()
        followers = context.Process(target=follow, args=(instance.port, count, headers, ready))
        followers.start()
        cleanup.callback(followers.kill)
        progress(f"following {count:,} streams")
        while followers.is_alive() and not ready.wait(1):
            pass
        time.sleep(options.seconds if count else 0)
        before = instance.cpu_seconds()
        with ThreadPoolExecutor() as pool:
            plain = pool.submit(append_p99_ms, instance.port, "plain", {}, options.seconds)
            expiring = pool.submit(append_p99_ms, instance.port, "ttl", {"stream-ttl": "10"}, options.seconds)
        cores = (instance.cpu_seconds() - before) / options.seconds
        metrics = Client(instance.port).ok("GET", "/metrics").body.decode()
    return {
        "append p99 ms": plain.result(),
        "with a TTL, p99 ms": expiring.result(),
        "cores": cores,
        "still followed": total(metrics, "sessions"),
        "expired": total(metrics, "deletions_total"),
    }


def total(metrics: str, name: str) -> int:
    return sum(map(int, re.findall(rf"^millrace_{name}\{{.*\}} (\d+)", metrics, re.MULTILINE)))


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--streams", 100_000, "followed streams")
    add_number(parser, "--seconds", 30, "warm-up, and measured time of a run")


def run(options: Namespace) -> list[Table]:
    loads: list[tuple[str, int, dict[str, str]]] = [
        ("no followers", 0, {}),
        ("followed, no TTL", options.streams, {}),
        ("followed, TTL of 10 s", options.streams, {"stream-ttl": "10"}),
    ]
    table = Table()
    for load, count, headers in loads * options.rounds:
        table.add({"load": load, **measure(count, headers, options)})
    return [table]


BENCHMARK = Benchmark("ttl", "appends beside 100,000 followed streams with a TTL", add_options, run)
