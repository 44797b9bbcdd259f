"""What every server is given to do, and what is measured."""

import os
from collections import Counter
from dataclasses import dataclass, field

# `millrace bench` counts a record as its body and 8 bytes, so this is its record of 256.
BODY_BYTES = 248
BODY = os.urandom(BODY_BYTES)


@dataclass(frozen=True)
class Load:
    """Appends of one record each, over all streams in turn."""

    name: str
    warm_up: float
    duration: float
    streams: int = 100
    # Appends a second over all streams, sent when they are due. Without it each stream keeps `in_flight` under way.
    rate: int | None = None
    in_flight: int = 8


@dataclass(frozen=True)
class Answers:
    """What a client saw. Rate and latency are of the measured time, the rest of the whole load."""

    records_s: float
    ack_p50_ms: float
    ack_p99_ms: float
    appends: int
    client_cores: float
    # The appends to each stream, if the client counts them.
    by_stream: Counter[int] = field(default_factory=Counter)
