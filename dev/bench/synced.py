"""Finds out whether a server syncs before it acknowledges: its syncs are held up, and lone appends must take longer."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import combinations
from pathlib import Path

from load import Load
from programs import find
from servers import Instance, Server, running

HELD_UP_MS = 20
CALLS = "fsync,fdatasync"
# With pauses, so that an append cannot be late because of a sync after the previous acknowledgement. wrk makes none.
ALONE = Load("alone", warm_up=0, duration=2, streams=1, rate=5, in_flight=1)


def waits_for_sync(server: Server, parent: Path) -> bool | None:
    """`None` where strace may not attach. Two of three nodes sync first if every pair can delay an append."""
    with running(server, parent) as instance:
        server.prepare(instance.port, ALONE)
        usual, pids = server.drive(instance.port, ALONE).ack_p50_ms, instance.pids()
        for group in combinations(pids[1:], 2) if server.nodes == 3 else [pids]:
            if (delayed := delayed_ms(instance, group)) is None:
                return None
            if delayed < usual + HELD_UP_MS / 2:
                return False
    return True


def delayed_ms(instance: Instance, pids: Sequence[int]) -> float | None:
    """The median latency while the syncs of these processes are held up."""
    with syncs_held_up(pids) as is_held:
        return instance.server.drive(instance.port, ALONE).ack_p50_ms if is_held else None


@contextmanager
def syncs_held_up(pids: Sequence[int]) -> Iterator[bool]:
    """False where strace may not attach."""
    held_up = ["-e", f"trace={CALLS}", "-e", f"inject={CALLS}:delay_enter={1000 * HELD_UP_MS}"]
    command = [find("STRACE", "strace", "wrk"), "-f", "-o", "/dev/null", *held_up, *(f"-p{pid}" for pid in pids)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
        assert tracer.stderr is not None
        try:
            yield all("attached" in tracer.stderr.readline() for _ in pids)
        finally:
            tracer.terminate()
