"""The Python worker of examples/queue. `make clients` starts the node. queue.test.js has the same cases."""

import asyncio
import io
import os
import sys
import time
import unittest
import warnings
from concurrent.futures import Future
from pathlib import Path
from threading import Event
from unittest.mock import patch

from test_recipes import HANG_SECONDS, RecipeCase, append
from test_watch import http_client

sys.path.append(str(Path(__file__).resolve().parents[3] / "examples/queue"))
from worker import Queue


class Stop(BaseException):
    """Ends the worker's loop."""


class WorkerTest(RecipeCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.http = self.enterContext(http_client())
        self.http.headers["s2-basin"] = self.basin.name
        self.http.post("/v1/streams", json={"stream": "a/jobs", "queue": {"prefix": "events"}}).raise_for_status()
        self.queue = Queue(os.environ["MILLRACE_URL"], self.basin.name, "a/jobs", os.environ["MILLRACE_TOKEN"], 6)
        await append(self.stream, b"first")

    def listed(self):
        return self.http.get("/v1/streams/a%2Fjobs/watched").json()["streams"][0]

    async def work(self, handle) -> None:
        def until_stopped():
            with self.assertRaises(Stop):
                self.queue.work(handle)

        await asyncio.wait_for(asyncio.to_thread(until_stopped), HANG_SECONDS)

    async def test_failure_is_retried_and_a_long_handler_keeps_its_lease(self) -> None:
        seen = []

        def handle(job):
            seen.append((job["attempt"], [record["body"] for record in job["records"]]))
            if len(seen) == 1:
                raise ValueError("no")
            if len(seen) == 3:
                raise Stop
            time.sleep(7)
            seen[-1] += (self.listed()["error"], self.queue.post("claim", wait=0))
            self.http.post("/v1/streams/events/records", json={"records": [{"body": "second"}]})

        with self.assertLogs("worker", "ERROR"):
            await self.work(handle)
        self.assertEqual(seen, [(1, ["first"]), (2, ["first"], "ValueError", None), (1, ["second"])])

    async def test_handler_learns_that_its_lease_is_lost(self) -> None:
        lost = Event()

        def handle(job):
            self.http.delete("/v1/streams/events")
            if job["lost"].wait(HANG_SECONDS):
                lost.set()
            raise Stop

        await self.work(handle)
        self.assertTrue(lost.is_set())


class UnfinishedHandlerTest(unittest.TestCase):
    def test_a_handler_that_returns_before_its_work_ends_the_worker_without_an_ack(self) -> None:
        async def coroutine(job):
            pass

        def generator(job):
            yield

        async def async_generator(job):
            yield

        self.enterContext(warnings.catch_warnings(action="ignore", category=RuntimeWarning))
        for handle in coroutine, generator, async_generator, lambda job: coroutine(job), lambda job: Future():
            with self.subTest(handle), patch.object(Queue, "post") as post:
                post.side_effect = [{"stream": "s", "lease": "l", "next": 1}, None]
                with self.assertRaisesRegex(TypeError, "use a plain function"):
                    Queue("http://127.0.0.1:9", "basin", "jobs").work(handle)
                self.assertEqual([call.args[0] for call in post.call_args_list], ["claim", "fail"])


class HungServerTest(unittest.TestCase):
    def test_a_hung_extension_is_retried_and_the_lease_is_lost_only_when_it_ends(self) -> None:
        """In virtual time. Only the second request is answered."""
        now, sent = 0.0, []

        def sleep(seconds):
            nonlocal now
            now += seconds

        class VirtualEvent(Event):
            def wait(self, timeout):
                sleep(max(timeout, 0))
                return self.is_set()

        def urlopen(request, timeout):
            sent.append(now)
            if len(sent) == 2:
                return io.BytesIO()
            sleep(timeout)
            raise TimeoutError

        def handle(job):
            self.assertTrue(Event.wait(job["lost"], HANG_SECONDS))
            raise Stop

        with patch.multiple("worker", Event=VirtualEvent, urlopen=urlopen), patch("worker.time") as clock:
            clock.monotonic, clock.sleep = lambda: now, sleep
            with self.assertLogs("worker"), self.assertRaises(Stop):
                Queue("http://127.0.0.1:9", "basin", "jobs", lease_secs=30).run({"stream": "s", "lease": "l"}, handle)
        # The extended lease counts from the first attempt.
        self.assertAlmostEqual(now, sent[0] + 30, delta=0.5)
        self.assertGreater(sent[4] - sent[3], sent[3] - sent[2] + 1, "it waits longer after a timeout")
