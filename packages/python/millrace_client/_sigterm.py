"""One SIGTERM handler for any number of workers. The signal has its earlier effect when they have all stopped."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

# For the program's own cleanup, after its last worker has stopped.
EXIT_DELAY_SECS = 5

_stops: set[Callable[[], None]] = set()
_earlier: Any = None
_must_pass_on = False
is_terminating = False


def _handle(_number: int, _frame: FrameType | None) -> None:
    global _must_pass_on, is_terminating
    _must_pass_on = is_terminating = True
    for stop in list(_stops):
        stop()
    _pass_on()


def _pass_on() -> None:
    """Not earlier, because a handler such as Uvicorn's ends the process."""
    global _must_pass_on
    if _stops or not _must_pass_on:
        return
    _must_pass_on = False
    if callable(_earlier):
        _earlier(signal.SIGTERM, None)
    elif _earlier == signal.SIG_DFL:
        timer = threading.Timer(EXIT_DELAY_SECS, _exit)
        timer.daemon = True
        timer.start()


def _exit() -> None:
    signal.raise_signal(signal.SIGTERM)
    # Process 1 ignores that.
    os._exit(128 + signal.SIGTERM)


def _uninstall() -> None:
    _stops.clear()
    if signal.getsignal(signal.SIGTERM) is _handle:
        signal.signal(signal.SIGTERM, _earlier or signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_uninstall)


@contextmanager
def at_sigterm(stop: Callable[[], None]) -> Iterator[None]:
    """Only the main thread can install a handler."""
    global _earlier
    is_main = threading.current_thread() is threading.main_thread()
    if is_main and not _stops and signal.getsignal(signal.SIGTERM) is not _handle:
        _earlier = signal.signal(signal.SIGTERM, _handle)
    _stops.add(stop)
    if is_terminating:
        stop()
    try:
        yield
    finally:
        _stops.discard(stop)
        if is_main and not _stops:
            _uninstall()
        _pass_on()
