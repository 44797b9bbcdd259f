"""The Python side of clients.test.js: client.py COMMAND URL [ARGUMENTS]."""

import sys
from pathlib import Path
from unittest import TestCase

import httpx
from durable_streams import DurableStream, LiveMode, SeqConflictError, StreamNotFoundError, stream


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


if __name__ == "__main__":
    {"round-trip": round_trip, "count": count, "post": post}[sys.argv[1]](*sys.argv[2:])
