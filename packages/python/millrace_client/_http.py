"""Requests, retried across the endpoints until a deadline. Send only requests that are safe to repeat."""

import asyncio
import json
import logging
import math
import random
import re
from collections import deque
from collections.abc import Mapping, Sequence
from time import monotonic
from typing import Any, NamedTuple
from urllib.parse import quote

import httpx

from ._errors import Closed, Gone, MillraceError

log = logging.getLogger("millrace_client")

# A node that hangs must leave time to try another. The limit doubles after a timeout, since it may only be slow.
ATTEMPT_SECS = 3.0
IDLE_CONNECTIONS_MAX = 256
NOT_JSON = "it is not a JSON stream; make it with create()"
CONDITIONS = ("seq_num_mismatch", "fencing_token_mismatch", "tail")


def encode(value: Any) -> bytes:
    """Half an emoji, which UTF-8 cannot hold, becomes a JSON escape."""
    text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return text.encode(errors="backslashreplace")


def segment(name: str) -> str:
    if not isinstance(name, str) or name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not a valid name")
    return quote(name, safe="")


def positive(name: str, value: Any, most: float = math.inf, kind: type | tuple[type, ...] = (int, float)) -> None:
    if not isinstance(value, kind) or not 0 < value <= most:  # type: ignore[operator]
        what = "integer" if kind is int else "number"
        raise ValueError(
            f"{name} must be a positive {what}{f' up to {most}' if most < math.inf else ''} (got {value!r})"
        )


class Reply(NamedTuple):
    body: Any
    headers: httpx.Headers
    endpoint: str


class Temporary(Exception):
    def __init__(self, why: str, delay: float = 0) -> None:
        super().__init__(why)
        self.delay = delay


def interpret(response: httpx.Response, is_durable: bool, what: str) -> Any:
    """Returns the body of a success. A proxy's page is neither a success nor a refusal, whatever its status."""
    status, headers = response.status_code, response.headers
    try:
        body = response.json()
    except ValueError:
        body = None
    if status < 300:
        is_empty = not response.content
        if is_durable and "stream-next-offset" in headers and (is_empty or isinstance(body, list)):
            return body
        if "stream-next-offset" in headers and "json" not in headers.get("content-type", ""):
            raise MillraceError(f"{what}: {NOT_JSON}", "invalid")
        if not is_durable and (status in (202, 204) if is_empty else isinstance(body, dict)):
            return body
    fields = body if isinstance(body, dict) else {}
    code = next((it for it in CONDITIONS if it in fields), None) if status in (412, 416) else fields.get("code")
    if status == 413 and not code:
        raise MillraceError(f"{what}: the request is too large, perhaps for a proxy (413)", "invalid")
    if not isinstance(code, str) or status < 400:
        raise Temporary(f"the response ({status}, {headers.get('content-type', 'empty')}) is not from Millrace")
    message, reason = fields.get("message", f"{code} ({status})"), fields.get("reason")
    if status in (408, 429, 500, 502, 503, 504) or code == "transaction_conflict":
        raise Temporary(message, int(headers.get("retry-after-ms", 0)) / 1000)
    if status == 410 or code in ("stream_not_found", "stream_deletion_pending"):
        raise Gone(f"{what}: {message}", code, reason)
    kind = Closed if reason == "stream_closed" or "stream-closed" in headers else MillraceError
    raise kind(f"{what}: {message}", code, reason)


class Http:
    def __init__(
        self, endpoints: Sequence[str], basin: str, token: str | None, encryption_key: str | None, timeout: float
    ) -> None:
        self.endpoints = [it.rstrip("/") for it in endpoints]
        if any("@" in it for it in self.endpoints):
            raise ValueError("an endpoint must not have a user name or password, which links would reveal; use a token")
        if not self.endpoints or not all(re.match(r"https?://[^/\s]", it) for it in self.endpoints):
            raise ValueError(f"endpoints must be URLs such as http://127.0.0.1:8080 (got {endpoints!r})")
        positive("timeout", timeout)
        self.basin, self.timeout = segment(basin), timeout
        given = {"s2-basin": basin, "authorization": token and f"Bearer {token}", "s2-encryption-key": encryption_key}
        self._headers = {"content-type": "application/json"}
        for name, value in given.items():
            if value:
                # An error of httpx would quote the secret.
                if not re.fullmatch(r"[ -~]+", value.strip()):
                    raise ValueError(f"the value for {name} must be printable ASCII")
                self._headers[name] = value.strip()
        self._tls = httpx.create_ssl_context()
        # httpx would send even these to the proxy in HTTP_PROXY.
        self._is_local = all(httpx.URL(it).host in ("127.0.0.1", "::1", "localhost") for it in self.endpoints)
        self._current = 0
        # One client for each connection, because the time that httpx's pool takes grows with the square of its size.
        self._idle: dict[asyncio.AbstractEventLoop, deque[httpx.AsyncClient]] = {}

    def durable(self, name: str) -> str:
        return f"/b/{self.basin}/v1/stream/{segment(name)}"

    def s2(self, name: str, action: str = "") -> str:
        return f"/v1/streams/{segment(name)}{action}"

    async def probe(self, name: str) -> Reply:
        """Reads nothing from the stream's end. Unlike a request of S2's API, this never creates the stream."""
        return await self.request("GET", f"{self.durable(name)}?offset=now")

    async def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
        wait: float = 0,
        first: int | None = None,
    ) -> Reply:
        """`wait` is how long the server may hold the request. `first` selects the first endpoint to try."""
        content, what = b"" if body is None else encode(body), f"{method} {path.partition('?')[0]}"
        deadline = monotonic() + (self.timeout if timeout is None else timeout)
        index, limit, pause, failures = self._current if first is None else first, ATTEMPT_SECS, 0.02, 0
        while True:
            index %= len(self.endpoints)
            endpoint = self.endpoints[index]
            try:
                async with asyncio.timeout(max(deadline - monotonic(), 0)):
                    response = await self._send(method, endpoint + path, content, headers or {}, limit, wait)
                return Reply(interpret(response, path.startswith("/b/"), what), response.headers, endpoint)
            except (httpx.TimeoutException, TimeoutError):
                failure, limit = Temporary("no response in time"), min(limit * 2, 60)
            except (httpx.RequestError, OSError) as error:
                failure = Temporary(str(error) or type(error).__name__)
            except Temporary as error:
                failure = error
            if self._current == index:
                self._current = (index + 1) % len(self.endpoints)
            index, failures = index + 1, failures + 1
            delay = max(failure.delay, pause * random.uniform(0.5, 1))
            if monotonic() + delay >= deadline:
                raise MillraceError(f"{what} failed at {endpoint}: {failure}", "unavailable")
            # Each endpoint gets a second chance before this is worth a line.
            if failures % 60 == 2 * len(self.endpoints):
                log.warning("%s failed at %s, retrying: %s", what, endpoint, failure)
            await asyncio.sleep(delay)
            pause = min(pause * 1.5, 0.5)

    async def _send(
        self, method: str, url: str, content: bytes, headers: Mapping[str, str], limit: float, wait: float
    ) -> httpx.Response:
        idle = self._idle_clients()
        if not idle:
            idle.append(httpx.AsyncClient(headers=self._headers, verify=self._tls, trust_env=not self._is_local))
        client = idle.pop()
        timeout = httpx.Timeout(limit, read=limit + wait)
        try:
            response = await client.request(method, url, content=content, headers=headers, timeout=timeout)
        except (Exception, asyncio.CancelledError):
            # A cancellation can leave the connection in the client's pool, busy for ever.
            await asyncio.shield(client.aclose())
            raise
        idle.append(client)
        if len(idle) > IDLE_CONNECTIONS_MAX:
            await idle.popleft().aclose()
        return response

    def _idle_clients(self) -> deque[httpx.AsyncClient]:
        """A connection belongs to one event loop, and a client may outlive its loop, as in tests."""
        loop = asyncio.get_running_loop()
        if loop not in self._idle:
            for ended in [it for it in list(self._idle) if it.is_closed()]:
                self._idle.pop(ended, None)
        return self._idle.setdefault(loop, deque())

    async def aclose(self) -> None:
        """Closes the idle connections of the running event loop."""
        for client in self._idle.pop(asyncio.get_running_loop(), ()):
            await client.aclose()
