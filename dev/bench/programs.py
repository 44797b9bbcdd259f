"""Finds the programs that benchmarks run, and installs or builds missing ones."""

import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(
    os.environ.get("MILLRACE_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "millrace"
)
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or CACHE / "target")


def output(*command: str | Path) -> str:
    """The standard output of a command that must succeed. Its standard error is shown only if it fails."""
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{Path(command[0]).name} {command[1]} failed:\n{done.stderr[-2000:]}")
    return done.stdout


def script(name: str, *arguments: str | Path) -> str:
    """Runs one of dev/scripts, with its progress visible, and returns its standard output."""
    done = subprocess.run([ROOT / "dev/scripts" / name, *arguments], stdout=subprocess.PIPE, text=True)
    if done.returncode:
        raise RuntimeError(f"dev/scripts/{name} failed")
    return done.stdout.strip()


@cache
def built(name: str, *arguments: str) -> str:
    """The program that one of dev/scripts prints, after building it if necessary."""
    return os.path.abspath(script(name, *arguments))


def find(variable: str, default: str | Path, group: str | None = None) -> str:
    """The program that an environment variable names, or else the default, which this group of deps.sh installs."""
    wanted = os.environ.get(variable) or default
    if group and wanted == default and not shutil.which(default):
        script("deps.sh", group)
    program = shutil.which(wanted)
    if program is None:
        raise RuntimeError(f"there is no program {wanted}: use `make bench`, or name one in {variable}")
    return os.path.abspath(program)


def millrace() -> str:
    return find("MILLRACE", TARGET / "release/millrace")


def jepsen() -> str:
    if not os.environ.get("MILLRACE_JEPSEN"):
        script("deps.sh", "build")
        script("env.sh", "with_commit", "build_checks")
    return find("MILLRACE_JEPSEN", TARGET / "checks/millrace-jepsen")


def earlier(program_or_commit: str) -> str:
    if not os.path.isfile(program_or_commit):
        return built("release.sh", program_or_commit)
    if not os.access(program_or_commit, os.X_OK):
        raise RuntimeError(f"--earlier must be a program or a commit (got {program_or_commit!r})")
    return os.path.abspath(program_or_commit)
