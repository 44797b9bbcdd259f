"""The recipes that follow a watch: watch.py and workers.py of examples/recipes. `make clients` starts the node.

A worker that has to crash runs in a child process, which runs this file.
"""

import asyncio
import os
import signal
import sqlite3
import sys
import uuid
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, patch

from httpx import Client, ConnectError, Response
from s2_sdk import CommandRecord, S2ServerError, S2Stream, SequencedRecord
from test_recipes import CLOSE, EVENTS, HANG_SECONDS, RecipeCase, append, connect, save
from watch import Update, Watch
from workers import Change, Handler, work

NAME, PATH = "watches/inbox", "/v1/streams/watches%2Finbox"


def http_client() -> Client:
    headers = {"authorization": f"Bearer {os.environ['MILLRACE_TOKEN']}"}
    return Client(base_url=os.environ["MILLRACE_URL"], headers=headers, timeout=HANG_SECONDS)


async def saving(_name: str, record: SequencedRecord) -> Change:
    await asyncio.sleep(0)
    return lambda db: save(db, record)


async def run_worker(basin: str, database: str, index: str, fatal_body: str = "") -> None:
    async def handle(_name: str, record: SequencedRecord) -> Change:
        return lambda db: save(db, record, fatal_body)

    async with connect() as s2, asyncio.timeout(HANG_SECONDS):
        watch = Watch(http_client(), s2.basin(basin), NAME)
        await work(watch, sqlite3.connect(database, HANG_SECONDS), handle, int(index), 2)


class WatchCase(RecipeCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.watch = Watch(self.enterContext(http_client()), self.basin, NAME, idle_seconds=600)
        await self.create_watch()

    def call(self, method: str, path: str, body: Any = None) -> Response:
        return self.watch.http.request(method, path, json=body, headers={"s2-basin": self.basin.name})

    async def repeat(self, method: str, path: str, body: Any, until: Callable[[Response], bool]) -> None:
        async with asyncio.timeout(HANG_SECONDS):
            while not until(self.call(method, path, body)):
                await asyncio.sleep(0.05)

    async def stored(self, text: str, wanted: bool = True) -> None:
        """Waits until the watch has an event with this text, or has none."""
        await self.repeat("GET", f"{PATH}/records?seq_num=0", None, lambda it: (text in it.text) == wanted)

    async def create_watch(self) -> None:
        await self.repeat("POST", "/v1/streams", {"stream": NAME, "watch": {"prefix": "s/"}}, lambda it: it.is_success)
        await self.stored("epoch")

    async def create(self, *names: str) -> None:
        for name in names:
            await self.repeat("POST", "/v1/streams", {"stream": name}, lambda it: it.is_success)
        for name in names:
            await self.stored(name)


class FollowTest(WatchCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.watch.page = partial(self.watch.page, limit=2)
        self.updates = self.watch.follow()
        self.addAsyncCleanup(self.updates.aclose)

    async def expect(self, *wanted: str) -> None:
        for each in wanted:
            update = await asyncio.wait_for(anext(self.updates), HANG_SECONDS)
            self.assertEqual(update if isinstance(update, str) else update["stream"], each)

    async def replace_watch(self) -> None:
        """Like a restore, this changes the epoch and reuses sequence numbers."""
        await self.basin.delete_stream(NAME)
        await self.create_watch()

    async def test_stream_created_between_pages_is_reported(self) -> None:
        await self.create("s/b", "s/c &+", "s/d", "s/e", "s/f")
        self.assertEqual((await self.watch.page())["next_start_after"], "s/c &+")
        await self.expect("reset", "s/b")
        await self.create("s/a")
        await self.expect("s/c &+", "s/d", "s/e", "s/f", "listed", "s/a")

    async def test_event_of_another_epoch_starts_a_list(self) -> None:
        await self.expect("reset", "listed")
        await self.replace_watch()
        await self.create("s/a")
        await self.expect("reset", "s/a", "listed")

    async def test_another_epoch_without_an_event_starts_a_list(self) -> None:
        self.watch.idle_seconds = 1
        await self.expect("reset", "listed")
        await self.replace_watch()
        await self.expect("reset", "listed")

    async def test_position_beyond_the_tail_starts_a_list(self) -> None:
        await self.create("s/a")
        await self.expect("reset", "s/a", "listed")
        await self.replace_watch()
        await self.expect("reset", "s/a", "listed")

    async def test_expired_events_start_a_list(self) -> None:
        self.watch.idle_seconds = 1
        second = self.watch.follow()
        self.assertEqual([await anext(second), await anext(second)], ["reset", "listed"])
        await self.expect("reset", "listed")
        await self.create("s/a")
        self.call("PATCH", PATH, {"retention_policy": {"age": 1}})
        await self.stored("s/a", wanted=False)
        self.call("PATCH", PATH, {"retention_policy": {"age": 3600}})
        await self.expect("reset", "s/a", "listed")
        # The first follower found no event. The second finds a gap.
        await self.create("s/b")
        self.updates = second
        await self.expect("reset", "s/a", "s/b", "listed")

    async def test_deleted_watch_is_an_error(self) -> None:
        await self.expect("reset", "listed")
        await self.create("s/a")
        await self.expect("s/a")
        await self.basin.delete_stream(NAME)
        with self.assertRaises(S2ServerError):
            await self.expect("nothing")
        with self.assertRaisesRegex(RuntimeError, "stream_not_found|stream_deletion_pending"):
            await anext(self.watch.follow())

    async def test_list_is_retried_during_a_failover(self) -> None:
        answers = [ConnectError("refused"), Response(503), Response(200, json="page")]
        with (
            patch.object(self.watch.http, "send", side_effect=answers),
            patch("watch.asyncio", to_thread=asyncio.to_thread, sleep=AsyncMock()),
        ):
            self.assertEqual(await self.watch.page(), "page")


class WorkersTest(WatchCase):
    def start(self, handle: Handler = saving, concurrency: int = 1) -> asyncio.Task[None]:
        task = asyncio.create_task(work(self.watch, self.db, handle, 0, 1, concurrency))
        self.addAsyncCleanup(asyncio.wait, [task])
        self.addCleanup(task.cancel)
        return task

    async def write(self, name: str, *records: Any) -> dict[str, Any]:
        """Returns the stream's state."""
        await append(self.basin.stream(name), *records)
        return (await self.watch.page(prefix=name))["streams"][0]

    async def replay(self, *states: Update) -> None:
        """Runs a worker on these events in place of the watch's."""
        last, done = await self.write(f"s/last-{uuid.uuid4()}", b""), asyncio.Event()

        async def follow() -> AsyncIterator[Update]:
            for state in *states, last:
                yield state

        async def handle(name: str, record: SequencedRecord) -> Change | None:
            return done.set() if name == last["stream"] else await saving(name, record)

        with patch.object(self.watch, "follow", follow):
            await asyncio.wait([self.start(handle), asyncio.create_task(done.wait())], return_when="FIRST_COMPLETED")
        self.assertTrue(done.is_set())

    async def test_workers_divide_streams_find_new_ones_and_survive_a_crash(self) -> None:
        async def write(names: str, number: int) -> None:
            await asyncio.gather(*(self.write(f"s/{name}", f"{name}{number}".encode()) for name in names))

        await write("abde", 0)
        first, second = await self.child(__file__, "0", "a1"), await self.child(__file__, "1")
        await self.results(4)
        owners = {b"a0": first.pid, b"b0": first.pid, b"d0": second.pid, b"e0": second.pid}
        self.assertEqual(dict(self.db.execute("SELECT * FROM results")), owners)
        await write("abdef", 1)
        self.assertEqual(await first.wait(), -signal.SIGKILL)
        await self.child(__file__, "0")
        by_stream = sorted(await self.results(9), key=lambda body: body[0])
        self.assertEqual(by_stream, b"a0 a1 b0 b1 d0 d1 e0 e1 f1".split())

    async def test_long_stream_is_handled_in_order_and_lets_others_go_between_batches(self) -> None:
        self.db.execute("PRAGMA synchronous = OFF")
        older = await self.write("s/a", *EVENTS[:1000])
        await self.replay(await self.write("s/a", b"end", CLOSE), older, await self.write("s/b", b"other"))
        self.assertEqual(await self.results(1002), [*EVENTS[:1000], b"other", b"end"])

    async def test_stale_events_of_deleted_streams_change_nothing(self) -> None:
        names = ["s/gone", "s/longer", "s/shorter"]
        await self.replay(*[await self.write(name, b"old") for name in names])
        stale = [await self.write(name, b"unread") for name in names]
        await asyncio.gather(*map(self.basin.delete_stream, names))
        await self.create("s/gone-not", "s/longer", "s/shorter")
        new = await self.write("s/longer", b"new0", b"new1")
        await self.replay(*[state | {"deleted": True} for state in stale], *stale, new)
        self.assertEqual(await self.results(), b"old old old new0 new1".split())

    async def test_stream_without_news_is_not_read(self) -> None:
        state = await self.write("s/a", b"a")
        with patch.object(S2Stream, "read", autospec=True, side_effect=S2Stream.read) as read:
            await self.replay(state, state)
            await self.replay("reset", state, "listed", state | {"tail": 2, "deleted": True})
        self.assertEqual([call.args[0].name for call in read.call_args_list].count("s/a"), 1)

    async def test_handlers_overlap_up_to_the_limit(self) -> None:
        running, counts, barrier = set(), [], asyncio.Barrier(3)

        async def handle(name: str, record: SequencedRecord) -> Change:
            running.add(name)
            counts.append(len(running))
            await barrier.wait()
            await asyncio.sleep(0.1)
            running.remove(name)
            return await saving(name, record)

        await asyncio.gather(*(self.write(f"s/{name}", b"x") for name in "abcdef"))
        self.start(handle, concurrency=3)
        await self.results(6)
        self.assertEqual(max(counts), 3)

    async def test_second_worker_of_a_stream_fails(self) -> None:
        barrier = asyncio.Barrier(2)

        async def handle(name: str, record: SequencedRecord) -> Change:
            await barrier.wait()
            return await saving(name, record)

        await self.write("s/a", b"only")
        with self.assertRaisesRegex(RuntimeError, "another worker"):
            await asyncio.wait_for(asyncio.gather(self.start(handle), self.start(handle)), HANG_SECONDS)
        self.assertEqual(await self.results(), [b"only"])

    async def test_worker_does_not_skip_trimmed_records(self) -> None:
        await self.write("s/a", b"gone", b"kept")
        for trim in 1, 4:  # some records, then all
            await self.write("s/a", CommandRecord.trim(trim))
            with self.assertRaisesRegex(RuntimeError, "s/a: records are gone"):
                await asyncio.wait_for(self.start(), HANG_SECONDS)
        self.assertEqual(await self.results(), [])


if __name__ == "__main__":
    asyncio.run(run_worker(*sys.argv[1:]))
