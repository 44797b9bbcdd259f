"""Ursula: three nodes, and a POST for each append to the node that leads its stream."""

import os
import re
import time
from contextlib import closing
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from load import BODY_BYTES, Answers, Load
from processes import START_SECONDS, free_port
from servers import Server, find
from wire import Connection, drive

BUCKET = "/bench"
CONTENT_TYPE = "application/octet-stream"
APPENDED = re.compile(rb"HTTP/1\.1 204 .*?\r\n\r\n", re.DOTALL)
# One group syncs once for all streams, as one channel does. Its leader has to stay: `wire` follows no redirect.
SETTINGS = """
[server]
listen = "127.0.0.1:{port}"
admin_listen = "127.0.0.1:{admin_port}"
cluster_id = "small-appends"
[raft]
node_id = {node}
group_count = 1
peers = [{peers}]
wal = {{ path = "wal-{node}", fsync = "always" }}
[governance.leadership_balance]
interval = "0s"
"""


def path(stream: int) -> str:
    return f"{BUCKET}/stream-{stream:03}"


def append(stream: int) -> bytes:
    head = f"POST {path(stream)} HTTP/1.1\r\nhost: ursula\r\ncontent-type: {CONTENT_TYPE}\r\n"
    return f"{head}content-length: {BODY_BYTES}\r\n\r\n".encode() + os.urandom(BODY_BYTES)


def ask(port: int, method: str, target: str, body: bytes = b"") -> int:
    """The port of the node that did it. Waits for a cluster that is still forming."""
    give_up = time.monotonic() + START_SECONDS
    while True:
        with closing(HTTPConnection("127.0.0.1", port, timeout=START_SECONDS)) as connection:
            try:
                connection.request(method, target, body, {"content-type": CONTENT_TYPE})
            except ConnectionRefusedError:
                if time.monotonic() > give_up:
                    raise RuntimeError(f"no node of Ursula listens on port {port}") from None
                time.sleep(0.2)
                continue
            answer = connection.getresponse()
            if answer.status < HTTPStatus.MULTIPLE_CHOICES:
                return port
            if time.monotonic() > give_up:
                raise RuntimeError(f"Ursula answers {method} {target} with {answer.status}: {answer.read(300)!r}")
            if answer.status == HTTPStatus.TEMPORARY_REDIRECT:
                port = urlsplit(answer.headers["location"]).port or port
            else:
                time.sleep(0.2)


class UrsulaOfThree(Server):
    name = "ursula-3"
    durability = "fsync = always"

    def program(self) -> str:
        return find("URSULA", "ursula", "`cargo install --locked ursula`")

    def commands(self, directory: Path, port: int) -> list[list[str]]:
        ports = {1: port, 2: free_port(), 3: free_port()}
        peers = ", ".join(f'{{ node_id = {node}, url = "http://127.0.0.1:{its}" }}' for node, its in ports.items())
        for node, its in ports.items():
            settings = SETTINGS.format(node=node, port=its, admin_port=free_port(), peers=peers)
            (directory / f"{node}.toml").write_text(settings)
        # It logs as little as the nodes of Millrace do.
        return [["env", "RUST_LOG=warn", self.program(), "server", "--config", f"{node}.toml"] for node in ports]

    def prepare(self, port: int, load: Load) -> None:
        for target in [BUCKET, *map(path, range(load.streams))]:
            ask(port, "PUT", target)

    def drive(self, port: int, load: Load) -> Answers:
        leader = ask(port, "POST", path(0), b"who leads?")
        # Requests on one connection are served one after the other, so each that is under way has its own.
        streams = [*range(load.streams)] * (1 if load.rate else load.in_flight)
        connections = [Connection(leader, {stream: append(stream)}, APPENDED) for stream in streams]
        return drive(connections, replace(load, in_flight=1))
