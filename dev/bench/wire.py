"""A client for protocols that are simple to speak, over as few connections as a server likes best.

The usual Python libraries take so much time for each request that servers reach less, Redis many times less.
"""

import re
import select
import socket
import time
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from load import Answers, Load

PATIENCE_SECONDS = 30


class Connection:
    """Appends to some of the streams, to each the same record again and again."""

    def __init__(
        self, port: int, appends: dict[int, bytes], acknowledged: re.Pattern[bytes], hello: bytes = b""
    ) -> None:
        """`appends` has the request for each stream.

        If `acknowledged` has a group, that is the number of the stream. Otherwise the server answers in the order in
        which it was asked.
        """
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(hello)
        self.appends = appends
        self.acknowledged = acknowledged
        # For each stream, when the appends that are under way were to be sent.
        self.under_way: defaultdict[int, deque[float]] = defaultdict(deque)
        self.asked: deque[int] = deque()
        self.received = b""
        self.sent: Counter[int] = Counter()

    def send(self, streams: Sequence[int], due: float) -> None:
        self.sent.update(streams)
        for stream in streams:
            self.under_way[stream].append(due)
        if not self.acknowledged.groups:
            self.asked.extend(streams)
        self.socket.sendall(b"".join([self.appends[stream] for stream in streams]))

    def receive(self) -> list[tuple[int, float]]:
        """The appends that are now acknowledged: the stream of each, and when it was to be sent."""
        arrived = self.socket.recv(65536)
        if not arrived:
            raise RuntimeError(f"the server has ended a connection, after {self.received!r}")
        self.received += arrived
        done, end = [], 0
        while match := self.acknowledged.match(self.received, end):
            end = match.end()
            stream = int(match[1]) if self.acknowledged.groups else self.asked.popleft()
            done.append((stream, self.under_way[stream].popleft()))
        self.received = self.received[end:]
        return done


@dataclass
class Tally:
    """What was sent and acknowledged in one load."""

    start: float
    sent: int = 0
    acknowledged: int = 0
    # Of these, within the measured time.
    completed: int = 0
    # Seconds, of the appends that were to be sent in the measured time.
    latencies: list[float] = field(default_factory=list)


def drive(connections: list[Connection], load: Load) -> Answers:
    """Closes the connections at the end."""
    cpu_before = time.process_time()
    with ExitStack() as open_until_the_end:
        for connection in connections:
            open_until_the_end.enter_context(connection.socket)
        readable = open_until_the_end.enter_context(select.epoll())
        tally = _run(connections, readable, load)
    cpu = time.process_time() - cpu_before
    latencies = sorted(tally.latencies)
    return Answers(
        records_s=tally.completed / load.duration,
        ack_p50_ms=1000 * latencies[len(latencies) // 2],
        ack_p99_ms=1000 * latencies[len(latencies) * 99 // 100],
        appends=tally.acknowledged,
        client_cores=cpu / (time.perf_counter() - tally.start),
        by_stream=sum((connection.sent for connection in connections), Counter()),
    )


def _run(connections: list[Connection], readable: select.epoll, load: Load) -> Tally:
    by_descriptor = {connection.socket.fileno(): connection for connection in connections}
    by_stream = {stream: connection for connection in connections for stream in connection.appends}
    for descriptor in by_descriptor:
        readable.register(descriptor, select.EPOLLIN)

    tally = Tally(start=time.perf_counter())
    measured = tally.start + load.warm_up
    end = measured + load.duration
    if load.rate is None:
        for connection in connections:
            first = [*connection.appends] * load.in_flight
            connection.send(first, time.perf_counter())
            tally.sent += len(first)

    while True:
        now = time.perf_counter()
        next_due = end if load.rate is None else min(end, tally.start + tally.sent / load.rate)
        if next_due <= now and next_due < end:
            stream = tally.sent % load.streams
            by_stream[stream].send([stream], next_due)
            tally.sent += 1
            continue
        if now >= end and tally.acknowledged == tally.sent:
            return tally
        # epoll's own timeout is in whole milliseconds, which would be most of a fast server's latency.
        if not select.select([readable], [], [], next_due - now if now < end else PATIENCE_SECONDS)[0]:
            if now >= end:
                raise RuntimeError(f"appends are not acknowledged; the server said {_unread(connections)!r}")
            continue
        for descriptor, _ in readable.poll(0):
            connection = by_descriptor[descriptor]
            done = connection.receive()
            now = time.perf_counter()
            tally.acknowledged += len(done)
            if measured <= now < end:
                tally.completed += len(done)
            tally.latencies += [now - due for _, due in done if measured <= due < end]
            if load.rate is None and done and now < end:
                connection.send([stream for stream, _ in done], now)
                tally.sent += len(done)


def ask(server: socket.socket, request: bytes, *ends: bytes) -> bytearray:
    """Sends the request, and receives until the response ends with one of `ends`."""
    server.settimeout(PATIENCE_SECONDS)
    server.sendall(request)
    response = bytearray()
    while not response.endswith(ends):
        if not (arrived := server.recv(1 << 20)):
            raise RuntimeError(f"the server closed the connection after {response[-300:]!r}")
        response += arrived
    return response


def _unread(connections: list[Connection]) -> bytes:
    """What came that is no acknowledgement."""
    return next((connection.received[:300] for connection in connections if connection.received), b"")
