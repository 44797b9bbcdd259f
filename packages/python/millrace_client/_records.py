"""Reads of a stream's records through S2's API, which shows their positions and commands."""

from collections.abc import AsyncIterator
from typing import Any

from ._errors import MillraceError
from ._http import Http

RawRecord = dict[str, Any]


def command_of(record: RawRecord) -> str | None:
    headers = record.get("headers", ())
    return headers[0][1] if headers and headers[0][0] == "" else None


async def tail_of(http: Http, name: str) -> dict[str, int]:
    tail: dict[str, int] = (await http.request("GET", http.s2(name, "/records/tail"))).body["tail"]
    return tail


async def records(http: Http, name: str, start: int, end: int, page: int = 1000) -> AsyncIterator[RawRecord]:
    """Those from `start` to before `end` that are still stored."""
    while start < end:
        try:
            query = f"/records?seq_num={start}&count={min(end - start, page)}"
            batch = (await http.request("GET", http.s2(name, query))).body["records"]
        except MillraceError as error:
            if error.code == "tail":
                return
            raise
        for record in batch:
            if record["seq_num"] < end:
                yield record
        start = batch[-1]["seq_num"] + 1 if batch else end
