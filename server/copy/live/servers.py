"""`s2 lite` and a Millrace node as processes that can be killed and restarted, and requests to them."""

import http.client
import json
import random
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

START_SECONDS = 120
FAILURES = (OSError, http.client.HTTPException)


def free_port() -> int:
    """Below the ports that Linux gives to connections, so that it is still free after a restart."""
    while True:
        port = random.SystemRandom().randrange(10_000, 30_000)
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


class Process:
    def __init__(self, name: str, directory: Path, command: list[str]) -> None:
        self.name = name
        self.log = directory / f"{name}.log"
        self.command = command
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def wait(self) -> None:
        """Fails unless it ends successfully."""
        if not self.process or self.process.wait() != 0:
            raise RuntimeError(f"{self.name} failed:\n{self.output()[-3000:]}")

    def output(self) -> str:
        return self.log.read_text(errors="replace")


class Server(Process):
    """The word PORT in its last argument stands for `port`, which may change between starts."""

    def __init__(self, name: str, directory: Path, command: list[str]) -> None:
        super().__init__(name, directory, command)
        self.template = command
        self.port = free_port()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def start(self) -> None:
        self.command = [*self.template[:-1], self.template[-1].replace("PORT", str(self.port))]
        super().start()
        deadline = time.monotonic() + START_SECONDS
        while self.is_running() and time.monotonic() < deadline:
            with suppress(*FAILURES):
                if Client(self.port, "").send("GET", "basins")[0] == 200:
                    return
            time.sleep(0.05)
        raise RuntimeError(f"{self.name} did not start:\n{self.output()[-3000:]}")


def lite(s2: str, directory: Path) -> Server:
    (directory / "source").mkdir()
    return Server("source", directory, [s2, "lite", "--local-root", str(directory / "source"), "--port", "PORT"])


def millrace(program: str, directory: Path) -> Server:
    (directory / "store").mkdir()
    storage = ["--data-dir", str(directory / "target"), "--store", f"file://{directory}/store"]
    return Server("target", directory, [program, "server", *storage, "--http-addr", "127.0.0.1:PORT"])


def stream_path(stream: str) -> str:
    return f"streams/{quote(stream, safe='')}"


class Client:
    """One HTTP/1.1 connection, for one thread. Records are in base64."""

    def __init__(self, port: int, basin: str, key: str | None = None) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        self.headers = {"s2-format": "base64"}
        if basin:
            self.headers["s2-basin"] = basin
        if key:
            self.headers["s2-encryption-key"] = key

    def send(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """A body of bytes is protobuf, any other JSON."""
        headers = dict(self.headers)
        if isinstance(body, bytes):
            headers["content-type"] = "application/protobuf"
        elif body is not None:
            headers["content-type"] = "application/json"
            body = json.dumps(body).encode()
        try:
            self.connection.request(method, f"/v1/{path}", body, headers)
            response = self.connection.getresponse()
            reply = response.read()
        except FAILURES:
            self.connection.close()
            raise
        return response.status, json.loads(reply) if "json" in response.getheader("content-type", "") else None

    def ok(self, method: str, path: str, body: Any = None) -> Any:
        status, reply = self.send(method, path, body)
        if status >= 300:
            raise RuntimeError(f"{method} {path}: {status} {reply}")
        return reply
