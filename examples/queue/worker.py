"""A queue's worker that extends its leases. It needs only the standard library. See docs/guides/queues.md."""

import json
import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException
from itertools import count
from threading import Event, Thread
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

Job = dict[str, Any]
log = logging.getLogger(__name__)


class RefusedError(Exception):
    """The server has refused a request, or has not answered in time."""


@dataclass
class Queue:
    url: str
    basin: str
    name: str
    token: str = "local"
    lease_secs: int = 30
    format: str = "raw"  # "base64" for headers and bodies that are not UTF-8

    def work(self, handle: Callable[[Job], object]) -> None:
        """Handles one job at a time, for ever. `job["lost"]` is set if the job may have gone to another worker."""
        while True:
            try:
                if job := self.post("claim", wait=20, lease_secs=self.lease_secs):
                    self.run(job, handle)
            except RefusedError as error:
                log.warning("%s", error)
                time.sleep(1)

    def run(self, job: Job, handle: Callable[[Job], object]) -> None:
        done, job["lost"] = Event(), Event()

        def extend() -> None:
            renewed = time.monotonic()
            try:
                while not done.wait(renewed + self.lease_secs / 3 - time.monotonic()):
                    deadline, renewed = renewed + self.lease_secs, time.monotonic()
                    self.post("extend", deadline, lease=job["lease"], lease_secs=self.lease_secs)
            except RefusedError:
                job["lost"].set()

        Thread(target=extend, daemon=True).start()
        try:
            result = handle(job)
        except Exception as error:
            log.exception("failed to handle %s", job["stream"])
            # Not the message, which may quote a record: the server keeps this text, unencrypted.
            self.post("fail", lease=job["lease"], error=type(error).__name__)
        else:
            if isinstance(result, (Awaitable, Generator, AsyncGenerator, Future)):
                why = f"the handler returned an unfinished {type(result).__name__}; use a plain function"
                with suppress(RefusedError):
                    self.post("fail", lease=job["lease"], error=why)
                raise TypeError(f"{why}, such as `lambda job: asyncio.run(handle(job))`")
            self.post("ack", lease=job["lease"], next=job["next"])
        finally:
            done.set()

    def post(self, action: str, deadline: float | None = None, **body: Any) -> Any:
        """Retries for five minutes by default, because even an expired lease is valid until a claim ends it."""
        headers = {"authorization": f"Bearer {self.token}", "s2-basin": self.basin, "content-type": "application/json"}
        headers["s2-format"] = self.format
        url = f"{self.url.rstrip('/')}/v1/streams/{quote(self.name, safe='')}/{action}"
        deadline = deadline or time.monotonic() + 300
        # A node that hangs must leave time to try another.
        limit = body["wait"] + 10 if "wait" in body else min(max(self.lease_secs / 5, 3), 10)
        for attempt in count():
            timeout = max(min(limit, deadline - time.monotonic()), 0.01)
            try:
                with urlopen(Request(url, json.dumps(body).encode(), headers), timeout=timeout) as reply:
                    return json.loads(reply.read() or "null")
            except HTTPError as error:
                why, is_temporary = str(error), error.code >= 500 or error.code in (408, 429)
                with error, suppress(OSError, HTTPException):
                    why = error.read().decode(errors="replace")
            except (OSError, HTTPException) as error:
                why, is_temporary = str(error), True
                if isinstance(error, TimeoutError):  # It may only be slow.
                    limit *= 1.5
            if not is_temporary or time.monotonic() + 0.5 > deadline:
                raise RefusedError(f"failed to {action}: {why}")
            if attempt == 0:
                log.warning("failed to %s at %s, retrying: %s", action, self.url, why)
            time.sleep(0.5)
