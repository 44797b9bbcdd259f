#!/usr/bin/env python3
"""Measures appends of one JSON record per POST on Millrace, Electric's server and `s2 lite`. See README.md."""

import argparse

import wrk
from compare import in_turns
from load import Load
from options import add_common, at_least
from posts import Earlier, Electric, Millrace, S2Lite
from servers import Server, run_tool

SERVERS: list[Server] = [Millrace(), Electric(), S2Lite()]
# Connections and streams.
SHAPES = [(64, 100), (256, 10_000)]


def arguments() -> argparse.Namespace:
    names = [server.name for server in SERVERS]
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--servers", nargs="+", choices=names, default=names, metavar="NAME", help=", ".join(names))
    add(
        "--load",
        nargs=2,
        type=at_least(1, int),
        action="append",
        metavar=("CONNECTIONS", "STREAMS"),
        help="can be repeated (default: 64 100, and 256 10000)",
    )
    add("--seconds", type=at_least(0.1, float), default=10, help="measured time of a run (default: 10)")
    add("--warm-up", type=at_least(0, float), default=2, help="seconds before the measured time (default: 2)")
    add_common(parser, rounds=5)
    return parser.parse_args()


def unary(asked: argparse.Namespace) -> None:
    wrk.program()
    servers = [server for server in SERVERS if server.name in asked.servers]
    if asked.earlier:
        servers.append(Earlier(asked.earlier))
    loads = [
        Load(f"{clients:,} connections, {streams:,} streams", asked.warm_up, asked.seconds, streams, in_flight=clients)
        for clients, streams in asked.load or SHAPES
    ]
    in_turns(servers, loads, asked)


if __name__ == "__main__":
    run_tool(lambda: unary(arguments()))
