"""The recipe that follows a watch: examples/recipes/watch.py. `make clients` starts the node."""

import asyncio
import os
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, patch

from httpx import Client, ConnectError, Response
from s2_sdk import S2ServerError
from test_recipes import HANG_SECONDS, RecipeCase
from watch import Watch

NAME, PATH = "watches/inbox", "/v1/streams/watches%2Finbox"


def http_client() -> Client:
    headers = {"authorization": f"Bearer {os.environ['MILLRACE_TOKEN']}"}
    return Client(base_url=os.environ["MILLRACE_URL"], headers=headers, timeout=HANG_SECONDS)


class FollowTest(RecipeCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.watch = Watch(self.enterContext(http_client()), self.basin, NAME, idle_seconds=600)
        await self.create_watch()
        self.watch.page = partial(self.watch.page, limit=2)
        self.updates = self.watch.follow()
        self.addAsyncCleanup(self.updates.aclose)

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
