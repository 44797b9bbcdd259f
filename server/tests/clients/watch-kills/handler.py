"""A worker of main.ts, with a handler that logs every record. handler.ts is the same."""

import asyncio
import os
import sys

from millrace_client import Client, Job

urls, basin, results, lease_secs, concurrency = sys.argv[1:]
log = os.open(results, os.O_WRONLY | os.O_APPEND)


async def handle(job: Job) -> None:
    if job.stream.startswith("s/failing/"):
        raise RuntimeError("always")
    os.write(log, "".join(f"{job.stream} {record.body.decode()}\n" for record in job.records).encode())


print("listening", urls, flush=True)
asyncio.run(Client(basin, urls).work("jobs", handle, concurrency=int(concurrency), lease_secs=int(lease_secs)))
