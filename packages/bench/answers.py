"""The Python worker of dev/bench/answers.py. It prints each answer's start and lag in milliseconds."""

import asyncio
import sys
from time import monotonic

from millrace_client import Client, Job

streams = Client.from_env(sys.argv[1])
count, turns, tokens, seconds = map(int, sys.argv[2:])
finished: set[int] = set()


async def handle(job: Job) -> None:
    for number in job.values:
        claimed = monotonic()
        async with job.writer(f"answers/{number}") as out:
            began = monotonic()
            for token in range(tokens):
                await asyncio.sleep(began + seconds * (token + 1) / tokens - monotonic())
                await out.write(token)
            await out.close()
        print(1000 * (began - claimed), 1000 * (monotonic() - began - seconds))
        finished.add(number)


async def ask(chat: int) -> None:
    await asyncio.sleep(seconds * chat / count)
    await streams.create(f"chats/{chat}")
    for turn in range(turns):
        await streams.append(f"chats/{chat}", chat * turns + turn)


async def main() -> None:
    working = asyncio.create_task(streams.work("jobs", handle, concurrency=count))
    await asyncio.gather(*map(ask, range(count)))
    while len(finished) < count * turns:
        await asyncio.sleep(0.1)
    working.cancel()


asyncio.run(main())
