"""The Python side of the tests in this directory: client.py COMMAND URL [ARGUMENTS]."""

import asyncio
import json
import sys
import time
from datetime import timedelta
from pathlib import Path
from unittest import TestCase

import httpx
from durable_streams import DurableStream, DurableStreamError, LiveMode, SeqConflictError, StreamNotFoundError, stream


def round_trip(url: str, live: LiveMode) -> None:
    check = TestCase()
    with DurableStream.create(url, content_type="application/json", ttl_seconds=3600) as handle:
        handle.append({"n": 1}, seq="a")
        offset = handle.head().offset
        handle.append([2, 3], seq="b")
        check.assertRaises(SeqConflictError, handle.append, "stale", seq="a")
        with stream(url, live=False) as response:
            check.assertEqual(response.read_json(), [{"n": 1}, [2, 3]])
        with stream(url, offset=offset, live=live) as response:
            messages = response.iter_json()
            check.assertEqual(next(messages), [2, 3])
            handle.append(" größer\n🌊")
            check.assertEqual(next(messages), " größer\n🌊")
        handle.delete()
        check.assertRaises(StreamNotFoundError, handle.head)


def count(url: str) -> None:
    with stream(url, live=False) as response:
        print(len(response.read_json()))


def post(url: str, file: str, version: str) -> None:
    with httpx.Client(http1=version == "HTTP/1.1", http2=version == "HTTP/2", timeout=60) as client:
        response = client.post(url, content=Path(file).read_bytes(), headers={"content-type": "text/plain"})
    TestCase().assertEqual(response.http_version, version)
    print(response.text, response.status_code)


def resume(url: str, live: str, mode: str, offset: str, size: str) -> None:
    """Prints each delivery in hex on a line. Stops a live read by size, because this client ignores closing."""
    left = int(size)
    while True:
        try:
            with stream(url, offset=offset, live=live or False, timeout=120) as response:
                for event in response.iter_events(mode):
                    data = event.data if mode == "bytes" else "".join(event.data).encode()
                    print(data.hex())
                    offset, left = event.next_offset, left - len(data)
                    if left <= 0:
                        return
            # This client leaves it to its caller to reconnect when server-sent events end.
            if live != "sse":
                return
        except httpx.TransportError:
            pass
        except DurableStreamError as error:
            if error.status not in (502, 503):
                raise
        time.sleep(0.2)


def resume_s2(origin: str, basin: str, name: str, kind: str, compression: str, count: str) -> None:
    """The same with S2's SDK, which is slow to import."""
    from s2_sdk import S2, Compression, Endpoints, ReadLimit, S2Error, SeqNum, Timeout

    async def read(s2: S2) -> None:
        source, records = s2.basin(basin).stream(name), []
        while len(records) < int(count):
            rest = {"start": SeqNum(len(records)), "limit": ReadLimit(count=int(count) - len(records))}
            try:
                if kind == "session":
                    async for batch in source.read_session(**rest):
                        records += batch.records
                    break
                records += (await source.read(**rest)).records
            except S2Error:
                await asyncio.sleep(0.2)
        for record in records:
            print(json.loads(record.body).encode().hex())

    async def connect() -> None:
        timeout = Timeout(request=timedelta(minutes=2), connection=timedelta(minutes=2))
        endpoints = Endpoints(origin, origin)
        async with S2("local", endpoints=endpoints, timeout=timeout, compression=Compression[compression]) as s2:
            await read(s2)

    asyncio.run(connect())


if __name__ == "__main__":
    commands = {"round-trip": round_trip, "count": count, "post": post, "resume": resume, "resume-s2": resume_s2}
    commands[sys.argv[1]](*sys.argv[2:])
