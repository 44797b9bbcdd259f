"""One of the two workers of main.ts: the recipe, with a handler that saves every record."""

import asyncio
import sqlite3
import sys
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import patch

from httpx import Client
from s2_sdk import S2, Endpoints, Retry, SequencedRecord
from watch import Watch
from workers import Change, work


async def handle(name: str, record: SequencedRecord) -> Change:
    await asyncio.sleep(0)
    return lambda db: db.execute("INSERT INTO results VALUES (?, ?)", [name, record.body.decode()])


async def announce_lists(updates: AsyncIterator[Any], url: str) -> AsyncIterator[Any]:
    """Exits rather than list twice, because a second list would make up for missing events."""
    listed = False
    async for update in updates:
        if update == "listed":
            listed = True
            print("listening", url, flush=True)
        elif update == "reset" and listed:
            raise RuntimeError("the watch has lost events or changed its epoch")
        yield update


async def main(url: str, basin: str, database: str, index: str) -> None:
    db = sqlite3.connect(database, timeout=60)
    db.execute("PRAGMA synchronous = NORMAL")
    s2 = S2("ignored", endpoints=Endpoints(url, url), retry=Retry(max_attempts=30))
    async with s2:
        watch = Watch(Client(base_url=url), s2.basin(basin), "inbox")
        with patch.object(watch, "follow", return_value=announce_lists(watch.follow(), url)):
            await work(watch, db, handle, int(index), 2)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
