"""The guarantees that docs/guides/recipes.md gives for examples/recipes. `make clients` starts the node.

A recipe that has to crash runs in a child process, which runs this file and ends with SIGKILL.
"""

import asyncio
import os
import signal
import sqlite3
import sys
import tempfile
import unittest
import uuid
from contextlib import closing
from pathlib import Path

from s2_sdk import S2, AppendInput, BasinConfig, CommandRecord, Endpoints, Record, SeqNum, SeqNumMismatchError

sys.path.append(str(Path(__file__).resolve().parents[3] / "examples/recipes"))
from consumer import consume
from producer import produce
from snapshot import compact, load

HANG_SECONDS = 60
CLOSE = Record(body=b"", headers=[(b"", b"close")])
EVENTS = [b"%d" % number for number in range(2500)]


def connect() -> S2:
    return S2(os.environ["MILLRACE_TOKEN"], endpoints=Endpoints(os.environ["MILLRACE_URL"], os.environ["MILLRACE_URL"]))


def save(db, record, fatal_body: str = "") -> None:
    db.execute("INSERT INTO results VALUES (?, ?)", [record.body, os.getpid()])
    if fatal_body and record.body.decode() == fatal_body:
        os.kill(os.getpid(), signal.SIGKILL)


async def append(stream, *records) -> None:
    await stream.append(AppendInput([Record(body=each) if isinstance(each, bytes) else each for each in records]))


async def run_consumer(basin: str, database: str, fatal_body: str) -> None:
    async with connect() as s2, asyncio.timeout(HANG_SECONDS):
        db = sqlite3.connect(database, HANG_SECONDS)
        await consume(s2.basin(basin).stream("events"), db, lambda db, record: save(db, record, fatal_body))


class RecipeCase(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        asyncio.get_running_loop().slow_callback_duration = HANG_SECONDS
        s2 = await self.enterAsyncContext(connect())
        self.basin = s2.basin(f"recipes-{uuid.uuid4().hex}")
        await s2.create_basin(self.basin.name, config=BasinConfig(create_stream_on_append=True))
        await self.basin.create_stream("events")
        self.stream = self.basin.stream("events")
        self.database = f"{self.enterContext(tempfile.TemporaryDirectory())}/db"
        self.db = self.enterContext(closing(sqlite3.connect(self.database, HANG_SECONDS)))
        self.db.execute("CREATE TABLE results (body BLOB, pid INTEGER)")

    async def child(self, file: str, *arguments: str) -> asyncio.subprocess.Process:
        child = await asyncio.create_subprocess_exec(sys.executable, file, self.basin.name, self.database, *arguments)
        self.addAsyncCleanup(child.wait)
        self.addCleanup(lambda: child.returncode is None and child.kill())
        return child

    async def results(self, at_least: int = 0) -> list[bytes]:
        async with asyncio.timeout(HANG_SECONDS):
            while len(rows := self.db.execute("SELECT body FROM results ORDER BY rowid").fetchall()) < at_least:
                await asyncio.sleep(0.02)
        return [body for (body,) in rows]


class RecipesTest(RecipeCase):
    async def test_producer_resumes_and_refuses_to_repeat_a_late_batch(self) -> None:
        def failing_source():
            yield from EVENTS[:1200]
            raise OSError

        with self.assertRaises(OSError):
            await produce(self.stream, failing_source())

        class Overtaken:
            """A batch of the crashed run arrives just after the new run has checked the tail."""

            producer = self.stream.producer

            async def check_tail(_):
                tail = await self.stream.check_tail()
                await append(self.stream, EVENTS[tail.seq_num])
                return tail

        with self.assertRaises(SeqNumMismatchError):
            await produce(Overtaken(), EVENTS)
        for _ in range(2):
            await produce(self.stream, EVENTS)
        session = self.stream.read_session(start=SeqNum(0), wait=0)
        self.assertEqual([record.body async for batch in session for record in batch.records], EVENTS)

    async def test_consumer_killed_within_a_batch_applies_each_record_once(self) -> None:
        await produce(self.stream, EVENTS)
        await append(self.stream, CLOSE)
        child = await self.child(__file__, "1500")
        self.assertEqual(await child.wait(), -signal.SIGKILL)
        self.assertIn(len(await self.results()), range(1, 1501))
        for _ in range(2):
            await consume(self.stream, self.db, save)
        self.assertEqual(await self.results(), EVENTS)

    async def test_second_consumer_of_a_stream_fails(self) -> None:
        await append(self.stream, b"only", CLOSE)
        ends = await asyncio.gather(*(consume(self.stream, self.db, save) for _ in range(2)), return_exceptions=True)
        self.assertCountEqual(map(type, ends), [type(None), RuntimeError])
        self.assertEqual(await self.results(), [b"only"])

    async def test_consumer_does_not_skip_trimmed_records(self) -> None:
        await append(self.stream, b"gone", b"kept")
        await append(self.stream, CommandRecord.trim(1), CLOSE)
        with self.assertRaisesRegex(RuntimeError, "records are gone"):
            await consume(self.stream, self.db, save)
        self.assertEqual(await self.results(), [])

    async def test_snapshot_replaces_history_unless_it_is_stale(self) -> None:
        self.assertEqual(await load(self.stream), (0, 0))
        await produce(self.stream, [b"2"] * 1500)
        stale = await load(self.stream)
        await append(self.stream, b"-1")
        with self.assertRaises(SeqNumMismatchError):
            await compact(self.stream, *stale)

        class Overtaken:
            """The stream is compacted after the reader's first batch."""

            check_tail = self.stream.check_tail

            async def read(_, start):
                if start != SeqNum(0):
                    await compact(self.stream, *await load(self.stream))
                return await self.stream.read(start=start)

        self.assertEqual((await load(Overtaken()))[0], 2999)
        self.assertEqual((await self.stream.read(start=SeqNum(0))).records[0].seq_num, 1501)
        await append(self.stream, b"10")
        self.assertEqual(await load(self.stream), (3009, 1504))
        await append(self.stream, CommandRecord.trim(1503))
        with self.assertRaisesRegex(RuntimeError, "0 to 1502 have expired"):
            await load(self.stream)


if __name__ == "__main__":
    asyncio.run(run_consumer(*sys.argv[1:]))
