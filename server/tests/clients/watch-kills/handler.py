"""A worker of main.ts: the Python example, with a handler that logs every record. handler.ts is the same."""

import os
import sys
from threading import Thread

from worker import Job, Queue

url, basin, results, lease_secs, concurrency = sys.argv[1:]
log = os.open(results, os.O_WRONLY | os.O_APPEND)


def handle(job: Job) -> None:
    if job["stream"].startswith("s/failing/"):
        raise RuntimeError("always")
    os.write(log, "".join(f"{job['stream']} {record['body']}\n" for record in job["records"]).encode())


for _ in range(int(concurrency)):
    Thread(target=Queue(url, basin, "jobs", lease_secs=int(lease_secs)).work, args=[handle]).start()
print("listening", url, flush=True)
