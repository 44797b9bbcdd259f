"""A writer that fences out its predecessor, and stores each value exactly once."""

import asyncio
import json
import secrets
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager, suppress
from typing import Any

from ._errors import Closed, Gone, MillraceError
from ._http import NOT_JSON, Http, encode
from ._records import RawRecord, command_of, records, tail_of
from ._turns import next_turn

VALUE_BYTES_MAX = (1 << 20) - 64
BUFFER_BYTES = 1 << 20
# Even with JSON's escapes, such a batch passes a proxy that limits requests to 1 MiB.
BATCH_BYTES = 256 << 10
BATCH_VALUES = 999
CLOSE: RawRecord = {"headers": [["", "close"]]}


class Wait:
    """Unlike a coroutine, it lets a call take effect even if nobody awaits it."""

    def __init__(self, wait: Callable[[], Awaitable[None]]) -> None:
        self._wait = wait

    def __await__(self) -> Generator[Any, None, None]:
        return self._wait().__await__()


class Writer:
    """Appends values in order. Those that arrive during one append go into the next."""

    closed: bool
    """Whether the stream is known to be closed. A write then ends the writer's block."""

    def __init__(self, http: Http, name: str, token: str) -> None:
        self.closed = False
        self._values: list[Any] = []
        self._is_trimmed = False
        self._http, self._name, self._token = http, name, token
        # A header on the first value of each batch, which tells it from an equal value of another writer.
        self._mark = ["writer", secrets.token_hex(8)]
        self._next = 0
        self._pending: deque[bytes] = deque()
        self._queued_bytes = self._stored_bytes = 0
        self._is_closing = False
        self._error: Exception | None = None
        self._sender: asyncio.Task[None] | None = None
        self._progress = asyncio.Event()
        self._turn: asyncio.Future[None] | None = None

    @property
    def values(self) -> list[Any]:
        """What the stream held when this writer took over. Continue from here. Raises `Gone` if a part is removed."""
        if self._is_trimmed:
            raise Gone(f"the first records of stream {self._name!r} are removed, so `values` is incomplete")
        return self._values

    def write(self, value: Any) -> Awaitable[None]:
        """Queues a value. It waits only while more than 1 MiB is queued."""
        self._raise_if_failed()
        if self._is_closing:
            raise RuntimeError("write() was called after close()")
        body = encode(value)
        if len(body) > VALUE_BYTES_MAX:
            raise ValueError(f"a value must be at most {VALUE_BYTES_MAX} bytes of JSON (got {len(body)})")
        self._pending.append(body)
        self._queued_bytes += len(body)
        self._start()
        return Wait(lambda: self._until(lambda: self._queued_bytes - self._stored_bytes <= BUFFER_BYTES))

    def close(self) -> Awaitable[None]:
        """Stores the queued values, and closes the stream so that its followers end."""
        self._is_closing = True
        self._start()
        self._hurry()
        return Wait(self._drain)

    async def flush(self) -> None:
        """Returns when all values written so far are durable."""
        queued = self._queued_bytes
        await self._until(lambda: self._stored_bytes >= queued)

    async def _drain(self) -> None:
        await self._until(lambda: self._sender is None)

    def _raise_if_failed(self) -> None:
        if self._error:
            raise self._error

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not self._error and not condition():
            self._hurry()
            self._progress.clear()
            await self._progress.wait()
        self._raise_if_failed()

    def _hurry(self) -> None:
        if self._turn and not self._turn.done():
            self._turn.set_result(None)

    def _start(self) -> None:
        if not self._sender and not self._error:
            self._sender = asyncio.create_task(self._send_all())

    def _stop(self, error: Exception) -> None:
        self._error = self._error or error
        self.closed |= isinstance(error, Closed)
        self._progress.set()

    async def _send_all(self) -> None:
        try:
            while not self._error and (self._pending or (self._is_closing and not self.closed)):
                if not self._is_closing:
                    self._turn = next_turn()
                    # Wakes a caller that waits, which then ends the wait for the turn.
                    self._progress.set()
                    await self._turn
                batch: list[RawRecord] = []
                size = 0
                while self._pending and len(batch) < BATCH_VALUES:
                    if batch and size + len(self._pending[0]) > BATCH_BYTES:
                        break
                    size += len(self._pending[0])
                    batch.append({"body": self._pending.popleft().decode()})
                if batch:
                    batch[0]["headers"] = [self._mark]
                closes = self._is_closing and not self._pending
                await self._append([*batch, CLOSE] if closes else batch)
                self.closed = closes
                self._stored_bytes += size
                self._progress.set()
        except Exception as error:
            self._stop(error)
        self._sender = None
        self._progress.set()

    async def _append(self, batch: list[RawRecord]) -> None:
        while True:
            body = {"records": batch, "fencing_token": self._token, "match_seq_num": self._next}
            try:
                await self._http.request("POST", self._http.s2(self._name, "/records"), body)
                break
            except MillraceError as error:
                if error.code == "fencing_token_mismatch":
                    raise self._conflict() from None
                if error.code != "seq_num_mismatch":
                    raise
            if await self._find_in_gap(batch):
                break
        self._next += len(batch)

    async def _find_in_gap(self, batch: list[RawRecord]) -> bool:
        """Whether an attempt whose response was lost has stored the batch. If not, skips the harmless commands."""
        tail = (await tail_of(self._http, self._name))["seq_num"]
        harmless = 0
        async for record in records(self._http, self._name, self._next, tail):
            command = command_of(record)
            if record["seq_num"] == self._next and record.get("headers") == batch[0]["headers"]:
                return True
            if command == "close":
                raise Closed(f"stream {self._name!r} is closed", "invalid", "stream_closed")
            harmless += command == "trim" or (command == "fence" and record.get("body") == self._token)
        if not harmless or self._next + harmless != tail:
            raise self._conflict()
        self._next = tail
        return False

    def _conflict(self) -> MillraceError:
        return MillraceError(f"another writer has taken over or changed stream {self._name!r}", "writer_conflict")

    async def _take_over(self, confirm: Callable[[], Awaitable[object]] | None) -> None:
        http, name = self._http, self._name
        state = await http.probe(name)
        if state.body != []:
            raise MillraceError(f"stream {name!r}: {NOT_JSON}", "invalid")
        try:
            # At a quota, the fence would get another error.
            if "stream-closed" in state.headers:
                raise Closed(f"stream {name!r} is closed", "invalid", "stream_closed")
            # With `match_seq_num`, this would starve while the predecessor keeps writing.
            fence = {"records": [{"headers": [["", "fence"]], "body": self._token}]}
            self._next = (await http.request("POST", http.s2(name, "/records"), fence)).body["end"]["seq_num"]
        except Closed as error:
            self._stop(error)
            self._next = (await tail_of(http, name))["seq_num"]
        else:
            # If the lease has ended, this fence may have replaced that of a successor.
            if confirm:
                await confirm()
        if self._next > 1 or self.closed:
            self._is_trimmed = True
            async for record in records(http, name, 0, self._next):
                self._is_trimmed &= record["seq_num"] != 0
                if not command_of(record):
                    self._values.append(json.loads(record["body"]))


@asynccontextmanager
async def open_writer(
    http: Http, name: str, token: str, confirm: Callable[[], Awaitable[object]] | None = None
) -> AsyncIterator[Writer]:
    writer = Writer(http, name, token)
    try:
        await writer._take_over(confirm)
        try:
            yield writer
        except Exception:
            # The block's last values may tell the readers why it failed.
            with suppress(MillraceError):
                await writer._drain()
            raise
        await writer._drain()
    except Exception as error:
        # A job that is retried after its answer was finished or canceled must succeed, also if it uses a TaskGroup.
        closed = writer._error if isinstance(writer._error, Closed) else None
        if ExceptionGroup("", [error]).split(lambda it: it is closed)[1]:
            raise
    finally:
        writer._stop(RuntimeError("the writer's block has ended"))
        if writer._sender:
            writer._sender.cancel()
