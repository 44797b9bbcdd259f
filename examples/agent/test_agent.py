"""Each test gets its own server from the fixture `millrace`, of the package millrace-server."""

import asyncio
from contextlib import asynccontextmanager

import httpx
import model
import names
import pytest
import web
import worker
from millrace_client import Client


@pytest.fixture(autouse=True)
def quick_model(monkeypatch):
    monkeypatch.setattr(model, "WORDS", 2)


@asynccontextmanager
async def service(millrace):
    """Runs the web server and a worker, and opens Alice's chat `c`."""
    streams = Client.from_env(millrace.basin)
    await streams.create_queue("turns", prefix="users/", suffix=".chat")
    transport = httpx.ASGITransport(web.create_app(streams))
    async with streams, asyncio.timeout(120), asyncio.TaskGroup() as tasks:
        working = tasks.create_task(worker.work(streams))
        browser = httpx.AsyncClient(transport=transport, base_url="http://app", cookies={"user": "alice"})
        await browser.put("/chats/c")
        yield browser, streams
        working.cancel()


async def replies(streams, count):
    found = []
    async for entry in streams.follow(names.chat_log("alice", "c")):
        found += [entry["chunks"]] if "reply" in entry else []
        if len(found) == count:
            return [" ".join(chunk.get("text", chunk["type"]) for chunk in chunks).split() for chunks in found]


def test_turns_are_answered_once_and_in_order(millrace):
    async def run():
        async with service(millrace) as (browser, streams):
            await browser.put("/chats/other")
            await browser.put("/chats/other/a", json={"text": "elsewhere"})
            async for entry in streams.follow(names.chat_log("alice", "other")):
                if "reply" in entry:
                    break
            for turn in "a", "a", "b":
                await browser.put(f"/chats/c/{turn}", json={"text": turn})
            assert await replies(streams, 2) == [f"You asked: {turn} 1 2".split() for turn in "ab"]
            chats = [{"chat": "c", "title": "a"}, {"chat": "other", "title": "elsewhere"}]
            assert (await browser.get("/chats")).json() == chats

    asyncio.run(run())


def test_an_approval_times_out(millrace, monkeypatch):
    monkeypatch.setattr(worker, "APPROVAL_MS", 1000)

    async def run():
        async with service(millrace) as (browser, streams):
            await browser.put("/chats/c/a", json={"text": "buy"})
            assert await replies(streams, 1) == ["You asked: buy I did not buy it. 1 2".split()]

    asyncio.run(run())


def test_half_an_emoji_is_refused(millrace):
    async def run():
        async with service(millrace) as (browser, _):
            json = {"content-type": "application/json"}
            assert (await browser.put("/chats/c/a", content=rb'{"text": "\ud83d"}', headers=json)).status_code == 422

    asyncio.run(run())


def test_deleting_an_account_leaves_other_users_alone(millrace):
    async def run():
        async with service(millrace) as (browser, streams):
            await streams.create(names.chat_log("alice2", "c"))
            await browser.delete("/me")
            assert await streams.recent("users/") == [names.chat_log("alice2", "c")]

    asyncio.run(run())
