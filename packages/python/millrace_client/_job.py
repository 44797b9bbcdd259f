"""A job: the next records of one stream."""

import json
import math
from base64 import b64decode
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from ._errors import MillraceError
from ._http import Http
from ._writer import Writer, open_writer


@dataclass(frozen=True)
class Record:
    seq_num: int
    timestamp: int
    """Milliseconds since 1970."""
    headers: list[tuple[bytes, bytes]]
    body: bytes


class Job:
    stream: str
    tag: str
    """With the stream's name and a sequence number, it identifies a record, also after a deletion or a restore."""
    records: list[Record]
    """Empty if the job only reports an alarm, `skipped` or `closed`."""
    attempt: int
    """1, plus the failures since the stream's last progress."""
    skipped: int
    """The number of records that were removed before they could be delivered."""
    closed: bool
    """Whether the stream was closed after these records."""

    def __init__(self, http: Http, claimed: dict[str, Any], extend: Callable[[], Awaitable[object]]) -> None:
        self.stream, self.tag, self.attempt = claimed["stream"], claimed["tag"], claimed["attempt"]
        self.skipped, self.closed = claimed["skipped"], claimed["closed"]
        self.records = [
            Record(
                it["seq_num"],
                it["timestamp"],
                [(b64decode(name), b64decode(value)) for name, value in it.get("headers", ())],
                b64decode(it.get("body", "")),
            )
            for it in claimed["records"]
        ]
        self._http, self._extend = http, extend
        self._lease: str = claimed["lease"]
        self._now: int | None = claimed.get("now")
        self._alarm_at: int | None = None

    @cached_property
    def values(self) -> list[Any]:
        """The records' bodies, parsed as JSON."""
        return [json.loads(it.body) for it in self.records]

    @property
    def now(self) -> int:
        """The cluster's time at the claim, in milliseconds since 1970. Compare deadlines with this."""
        if self._now is None:
            raise MillraceError("alarms need a newer server, or its upgrade is not finalized", "not_implemented")
        return self._now

    def alarm(self, time: float) -> None:
        """Asks for another job of this stream at `time`, in milliseconds since 1970, if this one succeeds.

        A stream has one alarm, and the earliest time wins. So keep deadlines in records, and check them in every job.
        """
        self._alarm_at = min(math.ceil(time), self._alarm_at or math.ceil(time))

    def reached(self, time: float) -> bool:
        """Whether `time` had come at the claim. If not, it sets the alarm."""
        if time < 10**12:
            raise ValueError(f"a time must be in milliseconds since 1970, not in seconds (got {time})")
        if time > self.now:
            self.alarm(time)
        return time <= self.now

    def writer(self, name: str) -> AbstractAsyncContextManager[Writer]:
        """Like `Client.writer`, but a worker that has lost this job cannot take the stream back."""
        return open_writer(self._http, name, self._lease, self._extend)
