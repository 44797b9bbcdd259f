"""Real nodes and commands on the files under one directory. Ports are fixed: run.sh provides a private network."""

import http.client
import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from processes import ExitedError, Process, wait_until

MILLRACE = os.environ["MILLRACE_BIN"]
HANG_SECONDS = 120
BASIN = "power-cut"


class Cell:
    """Raises AssertionError for a wrong result, and TimeoutError for none. `{root}` in arguments is the directory."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.nodes: dict[int, Process] = {}
        self.token = ""
        self.settings = ""  # Of the last start, and the default for commands.

    def command(self, arguments: str) -> list[str]:
        return [MILLRACE, *(word.format(root=self.root) for word in arguments.split())]

    def environment(self, node: int, settings: str) -> dict[str, str]:
        common = f"data_dir={{root}}/{node}/data http_addr=127.0.0.1:808{node} channels=1 flush_interval=1h"
        pairs = (setting.split("=", 1) for setting in f"{common} reader_grace=1s {settings}".split())
        return {f"MILLRACE_{name.upper()}": value.format(root=self.root, node=node) for name, value in pairs}

    def run(self, arguments: str, settings: str = "") -> str:
        command, environment = self.command(arguments), self.environment(1, settings or self.settings)
        try:
            done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=HANG_SECONDS)
        except subprocess.TimeoutExpired as error:
            raise TimeoutError("\n".join([arguments, *map(self.log, self.nodes)])) from error
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def spawn(self, node: int, settings: str) -> None:
        process = Process(f"node {node}", self.root.parent, self.command("server"), self.environment(node, settings))
        process.log = self.root.with_suffix(f".{node}.log")
        process.log.unlink(missing_ok=True)
        process.start()
        self.nodes[node] = process

    def log(self, node: int) -> str:
        return self.nodes[node].output()[-2000:]

    def start(self, settings: str, nodes: int = 1, first: int = 1) -> None:
        self.settings = settings
        for node in range(first, nodes + 1):
            self.spawn(node, settings)
        self.wait("the nodes are ready", lambda: all(self.call("GET", "/readyz", node=n)[0] == 200 for n in self.nodes))
        token = self.root / "1/data/root-token"
        self.token = token.read_text().strip() if token.exists() else ""

    def kill(self) -> None:
        while self.nodes:
            self.nodes.popitem()[1].kill()

    def wait(self, what: str, holds: Callable[[], object]) -> None:
        try:
            wait_until(what, holds, self.nodes.values(), HANG_SECONDS)
        except ExitedError as error:
            raise AssertionError(str(error)) from None

    def call(self, method: str, path: str, body: object = None, node: int = 1) -> tuple[int, bytes]:
        headers = {"content-type": "application/json", "s2-basin": BASIN, "authorization": f"Bearer {self.token}"}
        connection = http.client.HTTPConnection("127.0.0.1", 8080 + node, timeout=HANG_SECONDS)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()
        except ConnectionError:
            return 503, b""
        finally:
            connection.close()

    def api(self, method: str, path: str, body: object = None) -> Any:
        """Repeats an idempotent request while the node is unavailable."""
        responses = []

        def answered() -> bool:
            responses.append(self.call(method, f"/v1/{path}", body))
            return responses[-1][0] not in (408, 502, 503, 504)

        self.wait(f"{method} {path} is answered", answered)
        status, text = responses[-1]
        # A repeated append fails its condition if an earlier attempt was applied.
        assert status < 300 or (status == 412 and len(responses) > 1), f"{method} {path}: {status} {text!r}"
        return json.loads(text or "null")
