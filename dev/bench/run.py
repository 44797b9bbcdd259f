#!/usr/bin/env python3
"""Runs one benchmark on fresh servers and prints its tables. README.md describes the methods."""

import argparse
import signal
import sys
from http.client import HTTPException

import answers
import appends
import churn
import conversations
import copy_kills
import copy_rate
import counts
import erasure
import failover
import followers
import frontends
import locations
import measure
import new_streams
import page
import queues
import steady
import store_requests
import train
import ttl
import versus
import watches
from options import add_common
from report import publish

BENCHMARKS = [
    page.BENCHMARK,
    *versus.BENCHMARKS,
    *appends.BENCHMARKS,
    new_streams.BENCHMARK,
    followers.BENCHMARK,
    conversations.BENCHMARK,
    answers.BENCHMARK,
    erasure.BENCHMARK,
    failover.BENCHMARK,
    ttl.BENCHMARK,
    churn.BENCHMARK,
    steady.BENCHMARK,
    watches.BENCHMARK,
    queues.BENCHMARK,
    locations.BENCHMARK,
    frontends.BENCHMARK,
    counts.BENCHMARK,
    store_requests.BENCHMARK,
    *measure.BENCHMARKS,
    copy_rate.BENCHMARK,
    copy_kills.BENCHMARK,
    train.BENCHMARK,
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="NAME --help lists the options of a benchmark.")
    names = parser.add_subparsers(dest="benchmark", metavar="NAME", title="benchmarks")
    for benchmark in BENCHMARKS:
        subparser = names.add_parser(benchmark.name, help=benchmark.summary, description=benchmark.summary)
        benchmark.add_options(subparser)
        add_common(subparser, benchmark.rounds)
    options = parser.parse_args()
    if options.benchmark is None:
        parser.print_help()
        return
    [benchmark] = [benchmark for benchmark in BENCHMARKS if benchmark.name == options.benchmark]
    # Unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        options.dir.mkdir(parents=True, exist_ok=True)
        publish(benchmark.run(options), options)
    except (RuntimeError, OSError, HTTPException) as failure:
        sys.exit(f"{benchmark.name}: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
