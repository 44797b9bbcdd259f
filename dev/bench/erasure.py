"""The time and the bytes until a deleted tenth of the conversations has left the store, and what appends notice."""

import time
from argparse import ArgumentParser, Namespace
from concurrent.futures import ThreadPoolExecutor

from conversations import BASIN, FLUSH_SECONDS, MillraceOnBucket, append_tokens, check, replay, write_conversations
from http_client import Client
from nodes import metric, operate, wait_until
from options import Benchmark, add_number
from report import Row, Table, in_turns
from s2 import Millrace
from s3 import Delay, s3_server
from servers import running

REWRITTEN = "erasure_rewritten_bytes_total"
WRITERS, SECONDS = 20, 5


def erase(server: Millrace, options: Namespace) -> Row:
    with running(server, options.dir) as node, ThreadPoolExecutor(1) as pool:
        write_conversations(node, options.conversations)
        time.sleep(FLUSH_SECONDS)
        before = append_tokens(node, WRITERS, SECONDS)
        for number in range(0, options.conversations, 10):
            Client(node.port, {"s2-basin": BASIN}).ok("DELETE", f"/v1/streams/chat-{number}")
        began, erased = time.monotonic(), pool.submit(operate, node, "storage", "erase")
        wait_until("the rewrite begins", lambda: erased.done() or metric(node, REWRITTEN), 600)
        during = append_tokens(node, WRITERS, SECONDS, "during-")
        objects, seconds = erased.result()["objects"], time.monotonic() - began
        for number in range(options.conversations):
            if number % 10:
                check(number, replay(node.port, number)[2])
        return {
            "server": server.name,
            "seconds": seconds,
            "objects": objects,
            "MiB rewritten": metric(node, REWRITTEN) / (1 << 20),
            "p99 ms before": before["append"]["latency"]["p99_ms"],
            "p99 ms during": during["append"]["latency"]["p99_ms"],
        }


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--conversations", 200, "of which a tenth is deleted", minimum=10)


def run(options: Namespace) -> list[Table]:
    on_bucket = MillraceOnBucket("millrace-bucket")
    with s3_server(options.dir) as bucket, running(Delay(bucket, "standard"), options.dir) as delay:
        on_bucket.store_port = delay.port
        return [Table(erase(server, options) for server in in_turns([Millrace(), on_bucket], options.rounds))]


BENCHMARK = Benchmark("erasure", "erasing a tenth of the conversations", add_options, run, rounds=3)
