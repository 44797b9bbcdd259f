"""Finds out whether a server syncs before it acknowledges: its syncs are held up, and lone appends must take longer."""

import subprocess
from pathlib import Path

from load import Load
from programs import find
from servers import Server, running

HELD_UP_MS = 20
CALLS = "fsync,fdatasync"


def waits_for_sync(server: Server, parent: Path) -> bool | None:
    """`None` where strace may not attach."""
    strace = find("STRACE", "strace", "wrk")
    alone = Load("alone", warm_up=0, duration=1, streams=1, in_flight=1)
    with running(server, parent) as instance:
        port = instance.port
        server.prepare(port, alone)
        usual = server.drive(port, alone).ack_p50_ms
        held_up = ["-e", f"trace={CALLS}", "-e", f"inject={CALLS}:delay_enter={1000 * HELD_UP_MS}"]
        watched = [argument for pid in instance.pids() for argument in ("-p", str(pid))]
        command = [strace, "-f", "-o", "/dev/null", *held_up, *watched]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
            assert tracer.stderr is not None
            try:
                if "attached" not in tracer.stderr.readline():
                    return None
                return server.drive(port, alone).ack_p50_ms >= usual + HELD_UP_MS / 2
            finally:
                tracer.terminate()
