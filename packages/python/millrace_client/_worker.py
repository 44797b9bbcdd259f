"""A queue's worker. Only handlers run in the caller's event loop, so that one that blocks it costs no lease."""

import asyncio
import contextvars
import inspect
import math
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic
from typing import Any

from . import _sigterm
from ._errors import MillraceError, Retry
from ._http import Http, log, positive
from ._job import Job

Handler = Callable[[Job], Awaitable[object]]

# Each waiting claim counts as a session.
CLAIMS_MAX = 8
CLAIM_WAIT_SECS = 10
# For a job that is on its way when the worker stops.
CLAIM_GRACE_SECS = 0.5
# Until the server has noticed that the claims are canceled.
HANG_UP_SECS = 0.1
# Kubernetes kills a process 30 seconds after SIGTERM.
STOP_GRACE_SECS = 25
LAST_REPORT_SECS = 3
# Even an expired lease is valid until a claim has ended it.
REPORT_SECS = 300


class WrongHandler(TypeError):
    """It would fail every job, so the worker stops."""


@dataclass(frozen=True)
class Options:
    concurrency: int
    timeout: float
    lease_secs: int
    label: str | None

    def __post_init__(self) -> None:
        positive("concurrency", self.concurrency, kind=int)
        positive("timeout", self.timeout)
        positive("lease_secs", self.lease_secs, 3600, int)


def check_handler(handler: Handler) -> None:
    if not any(map(inspect.iscoroutinefunction, (handler, type(handler).__call__))):
        raise WrongHandler(
            f"the handler must be an `async def` function without `yield` (got {handler!r}); "
            "bind arguments with functools.partial, and run blocking code with asyncio.to_thread"
        )
    try:
        inspect.signature(handler).bind(None)
    except TypeError as error:
        raise WrongHandler(f"the handler must take one argument, the job: {error}") from None


async def work(http: Http, queue: str, handler: Handler, options: Options, stop: asyncio.Event | None) -> None:
    check_handler(handler)
    if _sigterm.is_terminating:
        # A loop that restarts the worker must not claim more jobs.
        return await asyncio.sleep(_sigterm.EXIT_DELAY_SECS)
    worker, loop, ended = Worker(http, queue, handler, options), asyncio.new_event_loop(), Future[None]()

    def run() -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                runner.run(worker.run())
            ended.set_result(None)
        except Exception as error:
            ended.set_exception(error)

    def notify(event: asyncio.Event) -> None:
        with suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(event.set)

    # A daemon, so that the process can exit even if nothing cancels this call.
    threading.Thread(target=contextvars.copy_context().run, args=[run], name="millrace worker", daemon=True).start()
    running, stopped = asyncio.wrap_future(ended), asyncio.create_task((stop or asyncio.Event()).wait())
    stopped.add_done_callback(lambda _: notify(worker.stopping))
    with _sigterm.at_sigterm(lambda: notify(worker.stopping)):
        try:
            await asyncio.shield(running)
        finally:
            stopped.cancel()
            notify(worker.stopping)
            notify(worker.aborting)
            await asyncio.wait([running])


class Worker:
    def __init__(self, http: Http, queue: str, handler: Handler, options: Options) -> None:
        self.http, self.handler, self.options = http, handler, options
        self.path = http.s2(queue)
        self.handlers_loop = asyncio.get_running_loop()
        self.slots = asyncio.Semaphore(options.concurrency)
        self.jobs: set[asyncio.Task[None]] = set()
        self.stopping, self.aborting, self.claims_ended = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.error: Exception | None = None

    async def run(self) -> None:
        claimers = [asyncio.create_task(self.claim_jobs(it)) for it in range(min(self.options.concurrency, CLAIMS_MAX))]
        await self.stopping.wait()
        deadline = asyncio.get_running_loop().call_later(STOP_GRACE_SECS, self.aborting.set)
        await asyncio.wait(claimers, timeout=CLAIM_GRACE_SECS)
        for claimer in claimers:
            claimer.cancel()
        await asyncio.wait(claimers)
        asyncio.get_running_loop().call_later(HANG_UP_SECS, self.claims_ended.set)
        finished = asyncio.gather(*self.jobs, return_exceptions=True)
        finished.add_done_callback(lambda _: self.aborting.set())
        await self.aborting.wait()
        deadline.cancel()
        await asyncio.wait([finished], timeout=LAST_REPORT_SECS)
        await self.http.aclose()
        if self.error:
            raise self.error

    def stop_with(self, error: Exception) -> None:
        self.error = self.error or error
        self.stopping.set()

    async def claim_jobs(self, number: int) -> None:
        body = {"wait": CLAIM_WAIT_SECS, "lease_secs": self.options.lease_secs, "worker": self.options.label}
        while await self.slots.acquire() and not self.stopping.is_set():
            try:
                # While a handler blocks that loop, further jobs could only time out.
                responded = Future[None]()
                responded.set_running_or_notify_cancel()
                self.handlers_loop.call_soon_threadsafe(responded.set_result, None)
                await asyncio.wrap_future(responded)
                # The claims wait at different nodes, so that one that hangs does not idle the worker.
                reply = await self.http.request(
                    "POST",
                    f"{self.path}/claim",
                    body,
                    headers={"s2-format": "base64"},
                    timeout=math.inf,
                    wait=CLAIM_WAIT_SECS,
                    first=number,
                )
                number = self.http.endpoints.index(reply.endpoint)
                if reply.body:
                    self.start(reply.body)
                    continue
                # A stopping node answers at once.
                await asyncio.sleep(0.05)
            except Exception as error:
                # The server has counted that one as a single stream's failure, which anyone who may append can cause.
                if not isinstance(error, MillraceError) or error.code != "decryption_failed":
                    return self.stop_with(error)
                log.warning("%s", error)
            self.slots.release()

    def start(self, claimed: dict[str, Any]) -> None:
        lease = claimed["lease"]
        job = Job(self.http, claimed, lambda: self.post("extend", lease, None, lease_secs=self.options.lease_secs))
        task = asyncio.create_task(self.run_job(job, claimed["next"]))
        self.jobs.add(task)
        task.add_done_callback(self.jobs.remove)

    async def post(self, action: str, lease: str, timeout: float | None, **fields: object) -> None:
        body = {"lease": lease} | {name: value for name, value in fields.items() if value is not None}
        await self.http.request("POST", f"{self.path}/{action}", body, timeout=timeout)

    async def keep_lease(self, job: Job) -> Exception:
        """Returns when the lease is lost, or may have expired."""
        secs, renewed = self.options.lease_secs, monotonic()
        while True:
            await asyncio.sleep(renewed + secs / 3 - monotonic())
            deadline, renewed = renewed + secs, monotonic()
            try:
                await self.post("extend", job._lease, deadline - renewed, lease_secs=secs)
            except Exception as error:
                return error

    async def call_handler(self, job: Job) -> None:
        result: object = self.handler(job)
        # As in `return answer(job)`.
        while inspect.isawaitable(result):
            result = await result
        if inspect.isasyncgen(result) or inspect.isgenerator(result):
            raise WrongHandler("the handler returned a generator, which has not run; iterate over it")

    async def run_job(self, job: Job, next_seq_num: int) -> None:
        if job.skipped:
            log.warning("%r: skipped %d records that were already removed", job.stream, job.skipped)
        handling = asyncio.Future[None]()
        if not self.aborting.is_set():
            handling = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self.call_handler(job), self.handlers_loop))
        lost, aborted = asyncio.create_task(self.keep_lease(job)), asyncio.create_task(self.aborting.wait())
        waits: list[asyncio.Future[Any]] = [handling, lost, aborted]
        done, pending = await asyncio.wait(waits, timeout=self.options.timeout, return_when="FIRST_COMPLETED")
        for wait in pending:
            wait.cancel()
        try:
            if handling in done and not handling.cancelled():
                await self.report(job, next_seq_num, handling.exception())
            elif lost in done:
                log.warning("%r: lost the lease, and canceled the handler: %s", job.stream, lost.result())
            elif aborted in done:
                # Otherwise each of this worker's waiting claims would get the job, and cost it an attempt.
                await self.claims_ended.wait()
                await self.fail(job, "the worker stopped", retry_secs=0)
            else:
                await self.fail(job, "the handler was canceled" if done else "the handler timed out")
        except MillraceError as error:
            log.warning("%r: could not confirm the job's result, so it may be delivered again: %s", job.stream, error)
        finally:
            self.slots.release()

    async def report(self, job: Job, next_seq_num: int, error: BaseException | None) -> None:
        if isinstance(error, WrongHandler):
            self.stop_with(error)
        if isinstance(error, Retry):
            return await self.fail(job, "Retry", retry_secs=error.secs)
        if error is not None:
            # Not the message, which may quote a record: the server stores this text where erasure does not reach it.
            return await self.fail(job, type(error).__name__, error)
        try:
            await self.post("ack", job._lease, REPORT_SECS, next=next_seq_num, alarm_at=job._alarm_at)
        except MillraceError as refusal:
            if job._alarm_at is None or refusal.code not in ("invalid", "bad_json", "not_implemented"):
                raise
            await self.fail(job, "the handler set an invalid alarm", refusal)

    async def fail(self, job: Job, why: str, cause: BaseException | None = None, retry_secs: int | None = None) -> None:
        log.warning("%r: attempt %d failed: %s", job.stream, job.attempt, why, exc_info=cause)
        # A server without alarms refuses the field.
        await self.post("fail", job._lease, REPORT_SECS, error=why, retry_secs=retry_secs if job._now else None)
