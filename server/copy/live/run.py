#!/usr/bin/env python3
"""Runs `millrace copy` from a real `s2 lite` to a Millrace node. `make copy` builds both and calls this."""

import argparse
import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import kills
import rate
import servers

# Disk space per byte of records: `s2 lite` takes about five while it is loaded, the target up to two, and one is spare.
DISK_FACTOR = 8


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("millrace", help="the millrace program")
    parser.add_argument("s2", help="the s2 program")
    parser.add_argument("mode", nargs="?", choices=["kills", "rate"], default="kills")
    parser.add_argument("--kills", type=int, default=30, help="kills: of source, target and copy in turn (default 30)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="kills: repeats the choices")
    parser.add_argument("--mib", type=int, default=1024, help="rate: the volume (default 1024)")
    parser.add_argument("--streams", type=int, default=8, help="rate: the number of streams (default 8)")
    args = parser.parse_args()
    free_mib = shutil.disk_usage(tempfile.gettempdir()).free >> 20
    if args.mode == "rate" and free_mib < args.mib * DISK_FACTOR:
        parser.error(
            f"--mib {args.mib} needs {args.mib * DISK_FACTOR} MiB in {tempfile.gettempdir()}, which has {free_mib} "
            "free; lower it or set TMPDIR"
        )
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    directory = Path(tempfile.mkdtemp(prefix="millrace-copy-"))
    print(f"data and logs are in {directory}, and are kept after a failure", flush=True)
    source, target = servers.lite(args.s2, directory), servers.millrace(args.millrace, directory)
    try:
        source.start()
        target.start()
        if args.mode == "kills":
            print(f"seed {args.seed}", flush=True)
            kills.run(args.millrace, source, target, directory, args.kills, args.seed)
        else:
            rate.run(args.millrace, source, target, directory, args.mib, args.streams)
    finally:
        source.kill()
        target.kill()
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
