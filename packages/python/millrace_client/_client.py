"""The client of one basin."""

import asyncio
import json
import math
import os
import secrets
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, Self
from urllib.parse import quote, urlencode

from ._errors import Closed, Gone, MillraceError
from ._http import Http, positive
from ._records import command_of, records, tail_of
from ._worker import Handler, Options, work
from ._writer import Writer, open_writer

DEFAULT_ENDPOINT = "http://127.0.0.1:8080"
# The server's default `long-poll-timeout`.
LONG_POLL_SECS = 20
COMMANDS_EXPECTED = 8
DELETIONS_AT_ONCE = 32
DELETION_PASSES = 5


class Client:
    """A client for the JSON streams of one basin. Any event loop or thread can use it.

    Every call retries across the endpoints for `timeout` seconds, and never stores a value twice in doing so.
    """

    def __init__(
        self,
        basin: str,
        endpoints: str | Sequence[str] = DEFAULT_ENDPOINT,
        *,
        token: str | None = None,
        encryption_key: str | None = None,
        timeout: float = 60,
    ) -> None:
        """`endpoints` may also be one string with commas. The key is in base64."""
        if isinstance(endpoints, str):
            endpoints = endpoints.replace(",", " ").split()
        self._http = Http(endpoints, basin, token, encryption_key, timeout)
        # The unused producers, each with its last epoch. By process ID, because a fork must not share them.
        self._producers: dict[int, list[tuple[str, int]]] = {}

    @classmethod
    def from_env(cls, basin: str, *, timeout: float = 60) -> Self:
        """Reads MILLRACE_ENDPOINTS or else S2_ACCOUNT_ENDPOINT, S2_ACCESS_TOKEN and S2_ENCRYPTION_KEY."""
        env = {name: value.strip() for name, value in os.environ.items() if value.strip()}
        single = env.get("S2_ACCOUNT_ENDPOINT", DEFAULT_ENDPOINT)
        endpoints = env.get("MILLRACE_ENDPOINTS", single if "://" in single else f"https://{single}")
        token, key = env.get("S2_ACCESS_TOKEN"), env.get("S2_ENCRYPTION_KEY")
        return cls(basin, endpoints, token=token, encryption_key=key, timeout=timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._http.aclose()

    async def create(self, name: str, *, ttl_secs: int | None = None) -> None:
        """Creates a JSON stream unless it exists. With `ttl_secs`, it is deleted after that long without use."""
        path, headers = self._http.durable(name), {} if ttl_secs is None else {"stream-ttl": str(ttl_secs)}
        try:
            await self._http.request("PUT", path, headers=headers)
        except MillraceError as error:
            if error.reason != "stream_differs":
                raise
            # The protocol counts being closed as a difference.
            state = await self._http.probe(name)
            if state.body != [] or "stream-closed" not in state.headers:
                raise

    async def create_queue(self, name: str, *, prefix: str, suffix: str = "") -> None:
        """Creates a queue for the streams whose names have this prefix and suffix, unless it exists."""
        queue = {"prefix": prefix, "suffix": suffix}
        try:
            await self._http.request("POST", "/v1/streams", {"stream": name, "queue": queue})
        except MillraceError as error:
            if error.code != "resource_already_exists":
                raise
            page = await self._http.request("GET", f"/v1/streams?{urlencode({'prefix': name, 'limit': 1})}")
            found = [{"suffix": "", **it.get("queue", {})} for it in page.body["streams"] if it["name"] == name]
            if not any(queue.items() <= it.items() for it in found):
                raise MillraceError(f"stream {name!r} exists, but is not a queue with {queue}", error.code) from None

    async def append(self, name: str, value: Any, *, key: str | None = None) -> None:
        """Stores a value durably. Of the appends with one `key`, only the first is stored.

        A stream remembers its last 1,024 keys.
        """
        await self._post(name, [value], key, {})

    async def close(self, name: str, *last: Any) -> None:
        """Ends the stream, after the values in `last`. Does nothing if it is closed."""
        with suppress(Closed):
            await self._post(name, list(last) or None, None, {"stream-closed": "true"})

    async def _post(self, name: str, values: list[Any] | None, key: str | None, headers: dict[str, str]) -> None:
        async def post(producer: str, epoch: int) -> None:
            numbers = {"producer-id": producer, "producer-epoch": str(epoch), "producer-seq": "0"}
            await self._http.request("POST", self._http.durable(name), values, headers=headers | numbers)

        if key is not None:
            return await post(quote(key, safe="/"), 0)
        # A new producer for each append would push the others out of the stream's memory, so they are reused.
        unused = self._producers.setdefault(os.getpid(), [])
        try:
            producer, epoch = unused.pop()
        except IndexError:
            producer, epoch = secrets.token_urlsafe(16), 0
        # Even the copies of a virtual machine's snapshot then use different epochs.
        epoch = max(epoch + 1, time.time_ns() // 1000)
        try:
            await post(producer, epoch)
        finally:
            unused.append((producer, epoch))

    def writer(self, name: str) -> AbstractAsyncContextManager[Writer]:
        """Takes an existing stream over from any earlier writer, for an `async with` block.

        Leaving the block stores what is queued. If the stream is or gets closed, the next write ends the block quietly.
        """
        return open_writer(self._http, name, secrets.token_hex(16))

    async def read(
        self, name: str, *, first: int | None = None, last: int | None = None, missing_ok: bool = False
    ) -> list[Any]:
        """All values, or only the first or the last so many."""
        if first is not None and last is not None:
            raise ValueError("pass only one of first and last")
        count = last if first is None else first
        if count is not None:
            positive("first or last", count, kind=int)
        try:
            await self._http.probe(name)
            end = (await tail_of(self._http, name))["seq_num"]
            # Commands take positions too, so a range may hold fewer values.
            window = (count or end) + COMMANDS_EXPECTED
            while True:
                start, values = max(end - window, 0) if last else 0, []
                async for record in records(self._http, name, start, end, min(window, 1000)):
                    if not command_of(record):
                        values.append(json.loads(record.get("body", "")))
                    if len(values) == first:
                        break
                if not last or len(values) >= last or start == 0:
                    return values[-last:] if last else values
                window *= 4
        except Gone:
            if missing_ok:
                return []
            raise

    async def follow(self, name: str) -> AsyncIterator[Any]:
        """Yields each value once, from the first, until the stream is closed. It waits out any outage."""
        offset = "-1"
        while True:
            path = f"{self._http.durable(name)}?live=long-poll&offset={quote(offset)}"
            page = await self._http.request("GET", path, timeout=math.inf, wait=LONG_POLL_SECS)
            for value in page.body or ():
                yield value
            if "stream-closed" in page.headers:
                return
            offset = page.headers["stream-next-offset"]

    async def link(self, name: str, *, expires_in_secs: int = 3600, base_url: str | None = None) -> str:
        """A URL at which a browser can follow this stream without a token.

        It names a node that works. If browsers reach Millrace at another address, pass that as `base_url`.
        """
        body = {"expires_in_secs": expires_in_secs}
        reply = await self._http.request("POST", self._http.s2(name, "/read-links"), body)
        base_url = reply.endpoint if base_url is None else base_url
        if base_url == reply.endpoint and len(self._http.endpoints) > 1:
            # A node that is cut off from the others still signs links.
            with suppress(Gone):
                base_url = (await self._http.probe(name)).endpoint
        return f"{base_url.rstrip('/')}{reply.body['durable_path']}"

    async def recent(self, prefix: str, *, limit: int = 20) -> list[str]:
        """The names with this prefix, by their last append, newest first. It lists all of them to find out."""
        positive("limit", limit, kind=int)
        found = []
        async for page in self._pages(prefix, summary="true"):
            for it in page:
                with suppress(Gone):
                    # A list leaves out the summary of a stream that is failing over.
                    tail = it["summary"]["tail"] if "summary" in it else await tail_of(self._http, it["name"])
                    found.append((-tail["timestamp"], it["name"]))
        return [name for _, name in sorted(found)[:limit]]

    async def delete_prefix(self, prefix: str) -> None:
        """Deletes every stream with this prefix, which must end with a slash. Stop what creates them first."""
        if not prefix.endswith("/"):
            raise ValueError(f"the prefix must end with a slash, or users/7 would match users/70 (got {prefix!r})")
        # A list leaves out the streams that the token may not see, so an empty one would prove nothing.
        for name in prefix, f"{prefix}x":
            query = urlencode({"basin": self._http.basin, "stream": name})
            if "delete-stream" not in (await self._http.request("GET", f"/v1/permissions?{query}")).body["operations"]:
                raise MillraceError(f"the token needs delete-stream for all of {prefix!r}", "permission_denied")
        # A few streams that cannot be deleted, such as unfinished copies, do not keep the others from it.
        failures: list[MillraceError] = []
        for _ in range(DELETION_PASSES):
            is_empty = True
            async for page in self._pages(prefix):
                for start in range(0, len(page), DELETIONS_AT_ONCE):
                    is_empty, some = False, page[start : start + DELETIONS_AT_ONCE]
                    await asyncio.gather(*(self._delete(it["name"], failures) for it in some))
                    if len(failures) >= DELETIONS_AT_ONCE:
                        raise failures[0]
            if failures:
                raise failures[0]
            if is_empty:
                return
        raise MillraceError(f"something keeps creating streams under {prefix!r}", "transaction_conflict")

    async def _delete(self, name: str, failures: list[MillraceError]) -> None:
        try:
            with suppress(Gone):
                await self._http.request("DELETE", self._http.s2(name))
        except MillraceError as error:
            failures.append(error)

    async def _pages(self, prefix: str, **query: str) -> AsyncIterator[list[dict[str, Any]]]:
        """Without the streams that are being deleted."""
        while True:
            page = (await self._http.request("GET", f"/v1/streams?{urlencode({'prefix': prefix, **query})}")).body
            yield [it for it in page["streams"] if not it["deleted_at"]]
            if not page["has_more"]:
                return
            query["start_after"] = page["streams"][-1]["name"]

    async def work(
        self,
        queue: str,
        handler: Handler,
        *,
        concurrency: int = 10,
        timeout: float = 3600,
        lease_secs: int = 30,
        label: str | None = None,
        stop: asyncio.Event | None = None,
    ) -> None:
        """Calls `handler` for the queue's jobs, `concurrency` streams at a time.

        Returning acknowledges a job, and an exception retries it later. The handler is canceled after `timeout`
        seconds, or if its lease may be lost. A dead worker's streams wait for up to `lease_secs`. `label` names this
        worker in `millrace show`.

        At SIGTERM or when `stop` is set, handlers get 25 seconds to finish, and then this returns. Canceling it hands
        the jobs back at once. It waits out any outage, and raises what no retry can cure.
        """
        await work(self._http, queue, handler, Options(concurrency, timeout, lease_secs, label), stop)
