"""Starts a private Millrace server for a test. With pytest, use the fixture `millrace` instead."""

from __future__ import annotations

import os
import re
import subprocess
import threading
from collections import deque
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path

__all__ = ["Server", "StartError", "program", "start"]

_LOG_LINES = 200


class StartError(RuntimeError):
    """The server did not start. The message includes what it printed."""


def program() -> Path:
    """The `millrace` program of this package, whether or not it is on PATH."""
    # `pip install --target` puts it here, but records another path.
    candidates = [Path(__file__).parent.parent / "bin/millrace"]
    candidates += [Path(file.locate()) for file in metadata.files("millrace-server") or [] if file.name == "millrace"]
    for path in candidates:
        if path.is_file():
            return path.resolve()
    raise FileNotFoundError("the millrace program is missing; reinstall millrace-server")


def _environment() -> dict[str, str]:
    """Leaves out the settings that are meant for other servers."""
    return {name: value for name, value in os.environ.items() if not re.search("(?i)^(MILLRACE|S2)_|_PROXY$", name)}


def _access_token(args: Sequence[str | os.PathLike[str]]) -> str:
    file = re.search("--root-token-file[=\n](.+)", "\n".join(os.fspath(arg) for arg in args))
    return Path(file[1]).read_text("utf-8-sig").strip() if file else "local"


class Server:
    """A running server, from `start()`. Leaving a `with` block stops it."""

    url: str
    """The account and basin endpoint."""
    basin: str
    """A basin that creates streams on their first append."""
    access_token: str
    """The root token if `args` name its file. Otherwise a placeholder, because S2's SDKs require a token."""

    def __init__(self, process: subprocess.Popen[str], basin: str, access_token: str) -> None:
        self.url = ""
        self.basin = basin
        self.access_token = access_token
        self._process = process
        self._owner_pid = os.getpid()
        self._lines: deque[str] = deque(maxlen=_LOG_LINES)
        self._listening_or_exited = threading.Event()
        self._reader = threading.Thread(target=self._read_output, name="millrace output", daemon=True)
        self._reader.start()

    @property
    def env(self) -> dict[str, str]:
        """The variables that point Millrace's clients, S2's SDKs and the `millrace` command at this server."""
        endpoints = dict.fromkeys(("MILLRACE_ENDPOINTS", "S2_ACCOUNT_ENDPOINT", "S2_BASIN_ENDPOINT"), self.url)
        return {**endpoints, "S2_ACCESS_TOKEN": self.access_token}

    @property
    def pid(self) -> int:
        """The server's process ID."""
        return self._process.pid

    @property
    def log(self) -> str:
        """The last lines that the server printed."""
        return "".join(self._lines.copy())

    def stop(self) -> None:
        """Stops the server and discards its data. Further calls do nothing, and neither does a forked child's."""
        if os.getpid() != self._owner_pid:
            return
        # Leaving the block closes the pipes and waits for the process.
        with self._process:
            self._process.kill()
            self._reader.join()

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _read_output(self) -> None:
        """Reads to the end, so that the server never waits for a full pipe."""
        assert self._process.stdout
        for line in self._process.stdout:
            self._lines.append(line)
            if not self.url and line.startswith("listening "):
                self.url = line.split()[1]
                self._listening_or_exited.set()
        self._listening_or_exited.set()

    def _prepare(self, timeout: float) -> None:
        if not self._listening_or_exited.wait(timeout):
            raise StartError(f"millrace did not start within {timeout} s\n{self.log}")
        if not self.url:
            raise StartError(f"millrace exited with status {self._process.wait()}\n{self.log}")
        # Unlike a request from this process, the command is not affected by the test's HTTP mocks.
        try:
            subprocess.run(
                [program(), "create", "--if-not-exists", "--create-stream-on-append", "--", self.basin],
                env={**_environment(), **self.env, "S2_SSL_NO_VERIFY": "true"},
                capture_output=True,
                encoding="utf-8",
                timeout=timeout,
                check=True,
            )
        except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
            raise StartError(f"failed to create the basin {self.basin!r}\n{error.stderr or error!s}") from None


def start(*, basin: str = "test-basin", args: Sequence[str | os.PathLike[str]] = (), timeout: float = 60) -> Server:
    """Starts a server in memory on a free port, creates `basin`, and returns when both are ready.

    `args` are further options of `millrace dev`, and `timeout` is in seconds. The server exits with this process at
    the latest, even if this process is killed.
    """
    if isinstance(args, str) or not all(isinstance(arg, (str, os.PathLike)) for arg in args):
        raise TypeError('args must be a list of strings, such as ["--init-file", "streams.toml"]')
    access_token = _access_token(args)
    process = subprocess.Popen(
        [program(), "dev", "--ephemeral", *args],
        env=_environment(),
        # The server exits when this pipe closes.
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        # A buffer has a lock, which a forked child would inherit from the reading thread and wait for forever.
        bufsize=0,
        encoding="utf-8",
        errors="replace",
        # Ctrl-C in a debugger must not reach it.
        start_new_session=True,
    )
    server = Server(process, basin, access_token)
    try:
        server._prepare(timeout)
    except BaseException:
        server.stop()
        raise
    return server
