"""S2's Python SDK against a node, as its users have it. `make clients` starts the node."""

import asyncio
import os
import unittest
import uuid
from collections.abc import AsyncIterable

from s2_sdk import (
    S2,
    AppendInput,
    BasinConfig,
    CommandRecord,
    Endpoints,
    EnsureStatus,
    FencingTokenMismatchError,
    ReadBatch,
    ReadLimit,
    ReadUnwrittenError,
    Record,
    S2ServerError,
    SeqNum,
    SeqNumMismatchError,
    StreamConfig,
    TailOffset,
    metered_bytes,
)

NODE = os.environ["MILLRACE_URL"]
TOKEN = os.environ["MILLRACE_TOKEN"]
MIB = 1024 * 1024


def batch(*bodies: str, **conditions) -> AppendInput:
    return AppendInput(records=[Record(body=body.encode()) for body in bodies], **conditions)


async def bodies(session, count: int) -> list[str]:
    """The next records of a session that goes on. To be the last that is done with it: on Python 3.11 the SDK may wait
    for ever when it closes a session that has just begun to wait for more."""
    read: list[str] = []
    async with asyncio.timeout(10):
        while len(read) < count:
            read += [record.body.decode() for record in (await anext(session)).records]
    return read


async def to_end(session: AsyncIterable[ReadBatch]) -> list[int]:
    """The sequence numbers of a session that has to end by itself."""
    async with asyncio.timeout(10):
        return [record.seq_num async for read in session for record in read.records]


class SdkTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        # The SDK's own work on a large batch is no news.
        asyncio.get_running_loop().slow_callback_duration = 10
        self.s2 = await self.enterAsyncContext(S2(TOKEN, endpoints=Endpoints(NODE, NODE)))
        self.name = f"python-{uuid.uuid4().hex}"
        await self.s2.create_basin(self.name, config=BasinConfig(create_stream_on_append=True))
        self.basin = self.s2.basin(self.name)
        self.stream = self.basin.stream("s")

    async def test_basins(self) -> None:
        ensured = await self.s2.ensure_basin(self.name, config=BasinConfig(create_stream_on_append=True))
        self.assertEqual(ensured.status, EnsureStatus.CONFIG_UNCHANGED)
        page = await self.s2.list_basins(prefix=self.name)
        self.assertEqual([basin.name for basin in page.items], [self.name])
        changed = await self.s2.reconfigure_basin(self.name, config=BasinConfig(create_stream_on_read=True))
        self.assertTrue(changed.create_stream_on_append and changed.create_stream_on_read)
        self.assertEqual(await self.s2.get_basin_config(self.name), changed)
        await self.s2.delete_basin(self.name)
        self.assertNotIn(self.name, [basin.name async for basin in self.s2.list_all_basins(prefix=self.name)])

    async def test_streams(self) -> None:
        for name in ["a/1", "a/2", "b"]:
            await self.basin.create_stream(name, config=StreamConfig(retention_policy=3600))
        self.assertEqual([stream.name async for stream in self.basin.list_all_streams(prefix="a/")], ["a/1", "a/2"])
        page = await self.basin.list_streams(limit=1, start_after="a/1")
        self.assertEqual(([stream.name for stream in page.items], page.has_more), (["a/2"], True))
        changed = await self.basin.reconfigure_stream("b", config=StreamConfig(retention_policy="infinite"))
        self.assertEqual(changed.retention_policy, "infinite")
        self.assertEqual(await self.basin.get_stream_config("b"), changed)
        ensured = await self.basin.ensure_stream("b", config=StreamConfig(retention_policy=3600))
        self.assertEqual(ensured.status, EnsureStatus.CONFIG_UPDATED)
        await self.basin.delete_stream("b")
        await self.basin.delete_stream("missing", ignore_not_found=True)
        self.assertEqual(len([stream async for stream in self.basin.list_all_streams()]), 2)

    async def test_append_and_read(self) -> None:
        ack = await self.stream.append(batch("a", "b", "c"))
        self.assertEqual((ack.start.seq_num, ack.end.seq_num, ack.tail.seq_num), (0, 3, 3))
        read = await self.stream.read(start=SeqNum(1), limit=ReadLimit(count=1))
        self.assertEqual([(record.seq_num, record.body) for record in read.records], [(1, b"b")])
        read = await self.stream.read(start=TailOffset(1))
        self.assertEqual([record.body for record in read.records], [b"c"])
        self.assertEqual((await self.stream.check_tail()).seq_num, 3)

    async def test_append_session(self) -> None:
        async with self.stream.append_session() as session:
            tickets = [await session.submit(batch(str(number), "-")) for number in range(100)]
            acks = [await ticket for ticket in tickets]
        self.assertEqual([ack.start.seq_num for ack in acks], list(range(0, 200, 2)))

    async def test_producer(self) -> None:
        async with self.stream.producer() as producer:
            tickets = [await producer.submit(Record(body=b"x")) for _ in range(2500)]
            acks = [await ticket for ticket in tickets]
        self.assertEqual([ack.seq_num for ack in acks], list(range(2500)))

    async def test_follower(self) -> None:
        await self.basin.create_stream("s")
        async with self.stream.read_session(start=SeqNum(0)) as session:
            for number in range(20):
                await self.stream.append(batch(str(number)))
                self.assertEqual(await bodies(session, 1), [str(number)])

    async def test_a_session_is_caught_up_when_it_has_read_everything(self) -> None:
        await self.stream.append(batch("a", "b"))
        async with self.stream.read_session(start=SeqNum(0)) as session:
            self.assertEqual(await bodies(session, 2), ["a", "b"])
            # At once: the first heartbeat that comes by the clock comes after five seconds.
            tail = await asyncio.wait_for(session.caught_up(), 4)
            self.assertEqual(tail.seq_num, 2)
            self.assertTrue(session.is_caught_up())
            await self.stream.append(batch("c"))
            self.assertEqual(await bodies(session, 1), ["c"])

    async def test_a_follower_gets_what_its_own_batch_trims(self) -> None:
        await self.stream.append(batch("a"))
        async with self.stream.read_session(start=SeqNum(0), ignore_command_records=True) as session:
            self.assertEqual(await bodies(session, 1), ["a"])
            last = batch("b", "c")
            last.records.append(CommandRecord.trim(3))
            await self.stream.append(last)
            self.assertEqual(await bodies(session, 2), ["b", "c"])

    async def test_sessions_end_with_a_closed_stream(self) -> None:
        async def read(start: SeqNum | TailOffset, *, skip_commands: bool = False) -> list[int]:
            async with self.stream.read_session(start=start, ignore_command_records=skip_commands) as session:
                return await to_end(session)

        await self.stream.append(batch("a"))
        async with self.stream.read_session(start=SeqNum(0)) as follower:
            self.assertEqual(await bodies(follower, 1), ["a"])
            last = batch("b")
            last.records.append(Record(body=b"", headers=[(b"", b"close")]))
            await self.stream.append(last)
            self.assertEqual(await to_end(follower), [1, 2])
        self.assertEqual(await read(SeqNum(0)), [0, 1, 2])
        self.assertEqual(await read(SeqNum(0), skip_commands=True), [0, 1])
        self.assertEqual(await read(TailOffset(0)), [])
        with self.assertRaises(S2ServerError) as late:
            await self.stream.append(batch("c"))
        self.assertEqual(late.exception.code, "invalid")
        await self.stream.append(AppendInput(records=[CommandRecord.trim(3)]))
        self.assertEqual(await read(SeqNum(0)), [3])

    async def test_a_mebibyte_of_cyrillic(self) -> None:
        text = "Щ" * ((MIB - 8) // 2)
        full = batch(text)
        self.assertEqual(metered_bytes(full.records), MIB)
        await self.stream.append(full)
        read = await self.stream.read(start=SeqNum(0))
        self.assertEqual(read.records[0].body.decode(), text)
        async with self.stream.append_session() as session:
            await (await session.submit(full))
        async with self.stream.read_session(start=SeqNum(1)) as session:
            self.assertEqual(await bodies(session, 1), [text])

    async def test_errors_have_the_types_of_the_sdk(self) -> None:
        await self.stream.append(batch("a"))
        with self.assertRaises(SeqNumMismatchError) as mismatch:
            await self.stream.append(batch("b", match_seq_num=7))
        self.assertEqual(mismatch.exception.expected_seq_num, 1)
        await self.stream.append(AppendInput(records=[CommandRecord.fence("mine")]))
        with self.assertRaises(FencingTokenMismatchError) as fenced:
            await self.stream.append(batch("b", fencing_token="yours"))
        self.assertEqual(fenced.exception.expected_fencing_token, "mine")
        with self.assertRaises(ReadUnwrittenError) as unwritten:
            await self.stream.read(start=SeqNum(9))
        self.assertEqual(unwritten.exception.tail.seq_num, 2)
        with self.assertRaises(S2ServerError) as missing:
            await self.basin.stream("missing").check_tail()
        self.assertEqual((missing.exception.status_code, missing.exception.code), (404, "stream_not_found"))
        with self.assertRaises(S2ServerError) as taken:
            await self.basin.create_stream("s")
        self.assertEqual((taken.exception.status_code, taken.exception.code), (409, "resource_already_exists"))


if __name__ == "__main__":
    unittest.main()
