"""One SIGTERM handler for any number of workers, beside that of a web server."""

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
_is_received = False


def _handle(number: int, frame: FrameType | None) -> None:
    global _is_received
    _is_received = True
    for stop in list(_stops):
        stop()
    if callable(_earlier):
        _earlier(number, frame)


def _uninstall() -> None:
    _stops.clear()
    if signal.getsignal(signal.SIGTERM) is _handle:
        signal.signal(signal.SIGTERM, _earlier or signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_uninstall)


@contextmanager
def at_sigterm(stop: Callable[[], None]) -> Iterator[None]:
    """Only the main thread can install a handler. If the signal would have ended the process, it still does, later."""
    global _earlier, _is_received
    is_main = threading.current_thread() is threading.main_thread()
    if is_main and not _stops and signal.getsignal(signal.SIGTERM) is not _handle:
        _earlier, _is_received = signal.signal(signal.SIGTERM, _handle), False
    _stops.add(stop)
    try:
        yield
    finally:
        _stops.discard(stop)
        if is_main and not _stops:
            _uninstall()
            if _is_received and _earlier == signal.SIG_DFL:
                timer = threading.Timer(EXIT_DELAY_SECS, signal.raise_signal, [signal.SIGTERM])
                timer.daemon = True
                timer.start()
