"""The agent. Run as many of these as you like: each conversation is with one of them at a time."""

import asyncio
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any

import model
import names
from millrace_client import Client, Gone, Job, Writer

APPROVAL_MS = 60_000
ATTEMPTS_MAX = 10


async def handle(streams: Client, job: Job) -> None:
    """Works on the oldest turn without a reply. Storing the reply causes the next job."""
    log = await streams.read(job.stream)
    replied = {entry.get("reply") for entry in log}
    turn = next((entry["ask"] for entry in log if "ask" in entry and entry["ask"] not in replied), None)
    if turn is None:
        return
    _, user, _, chat = job.stream.removesuffix(".chat").split("/")
    answer = names.answer(user, chat, turn)

    with suppress(Gone):  # The answer has expired, or the account is deleted.
        if job.attempt > ATTEMPTS_MAX:
            await streams.close(answer, {"type": "failed"})
        # Canceling closes the stream, which ends this block at its next write.
        async with job.writer(answer) as out:
            if not out.closed and not await continue_answer(streams, job, log, turn, out):
                return

    chunks = await streams.read(answer, missing_ok=True)
    await streams.append(job.stream, {"reply": turn, "chunks": join_text(chunks)}, key=f"reply/{turn}")


async def continue_answer(streams: Client, job: Job, log: list[Any], turn: str, out: Writer) -> bool:
    """Goes on after `out.values`, which earlier jobs have written. Returns False to wait for an approval."""
    is_approved = next((entry["ok"] for entry in log if entry.get("decide") == turn), None)
    deadline = next((chunk["until"] for chunk in out.values if chunk["type"] == "approval"), None)
    if deadline and is_approved is None:
        if job.reached(deadline):  # Otherwise it sets the alarm.
            await streams.append(job.stream, {"decide": turn, "ok": False}, key=f"decide/{turn}")
        return False

    began = monotonic()
    async for chunk in model.generate(log, turn, out.values, is_approved):
        if chunk["type"] == "approval":
            deadline = job.now + round(1000 * (monotonic() - began)) + APPROVAL_MS
            await out.write({**chunk, "until": deadline})
            if is_approved is None:
                job.alarm(deadline)
                return False
        else:
            await out.write(chunk)
    await out.close()
    return True


def join_text(chunks: list[Any]) -> list[Any]:
    text = "".join(chunk.get("text", "") for chunk in chunks)
    return [{"type": "text", "text": text}, *(chunk for chunk in chunks if chunk["type"] in ("canceled", "failed"))]


async def work(streams: Client, lease_secs: int = 30) -> None:
    await streams.work("turns", partial(handle, streams), concurrency=200, timeout=600, lease_secs=lease_secs)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(work(Client.from_env(names.BASIN)))
