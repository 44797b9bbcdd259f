"""Divides the streams of a watch among several worker processes. See docs/guides/recipes.md."""

import asyncio
from collections.abc import Awaitable, Callable
from sqlite3 import Connection
from zlib import crc32

from s2_sdk import S2ServerError, SeqNum, SequencedRecord
from watch import Watch

Change = Callable[[Connection], object]
Handler = Callable[[str, SequencedRecord], Awaitable[Change | None]]


async def work(watch: Watch, db: Connection, handle: Handler, index: int, count: int, concurrency: int = 8) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS progress (stream TEXT, tag TEXT, next INTEGER, PRIMARY KEY (stream, tag))")
    queue: asyncio.Queue[tuple[str, str]] = asyncio.Queue()
    tails: dict[tuple[str, str], int] = {}  # of the streams that are queued or being handled

    async def enqueue() -> None:
        async for state in watch.follow():
            if isinstance(state, dict) and crc32(state["stream"].encode()) % count == index:
                key = state["stream"], state["tag"]
                if not state["deleted"] and state["tail"] > tails.get(key, checkpoint(db, *key)):
                    if key not in tails:
                        queue.put_nowait(key)
                    tails[key] = state["tail"]

    async def dequeue() -> None:
        while True:
            key = await queue.get()
            if await handle_batch(watch, db, handle, *key) and checkpoint(db, *key) < tails[key]:
                queue.put_nowait(key)
            else:
                del tails[key]

    tasks = [asyncio.create_task(run()) for run in [enqueue] + [dequeue] * concurrency]
    try:
        await asyncio.gather(*tasks)
    finally:
        # Not a TaskGroup: on Python 3.11, the SDK can miss a single cancellation.
        while sum(task.cancel() for task in tasks):
            await asyncio.sleep(0.1)


async def handle_batch(watch: Watch, db: Connection, handle: Handler, name: str, tag: str) -> bool:
    """Returns False if the stream is deleted."""

    async def exists() -> bool:
        page = await watch.page(prefix=name, limit=1)
        return any((state["stream"], state["tag"]) == (name, tag) for state in page["streams"])

    try:
        batch = await watch.basin.stream(name).read(start=SeqNum(checkpoint(db, name, tag)))
    except S2ServerError:
        if await exists():
            raise
        return False
    if not await exists():  # the batch may be from a newer stream of that name
        return False
    if not batch.records:
        raise RuntimeError(f"{name}: records are gone")
    for record in batch.records:
        change = None if record.is_command_record() else await handle(name, record)
        with db:  # one transaction, without an await
            db.execute("INSERT OR IGNORE INTO progress VALUES (?, ?, 0)", [name, tag])
            move = "UPDATE progress SET next = next + 1 WHERE stream = ? AND tag = ? AND next = ?"
            if not db.execute(move, [name, tag, record.seq_num]).rowcount:
                raise RuntimeError(f"{name}: records are gone, or another worker took them")
            if change:
                change(db)
    return True


def checkpoint(db: Connection, name: str, tag: str) -> int:
    row = db.execute("SELECT next FROM progress WHERE stream = ? AND tag = ?", [name, tag]).fetchone()
    return row[0] if row else 0
