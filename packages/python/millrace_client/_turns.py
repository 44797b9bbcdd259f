"""Spaces out the appends that nobody waits for.

A request costs httpx a millisecond or more. Without a limit, many writers would take the event loop from the handlers.
A busy loop runs its timers late, so it gives fewer turns.
"""

import asyncio
from collections import deque
from weakref import WeakKeyDictionary

GAP_SECS = 0.004

# A loop is in here while its timer runs.
_waiting: WeakKeyDictionary[asyncio.AbstractEventLoop, deque[asyncio.Future[None]]] = WeakKeyDictionary()


def next_turn() -> asyncio.Future[None]:
    """Setting its result, or canceling it, gives up the place in the line."""
    loop = asyncio.get_running_loop()
    turn, is_idle = loop.create_future(), loop not in _waiting
    _waiting.setdefault(loop, deque()).append(turn)
    if is_idle:
        _give(loop)
    return turn


def _give(loop: asyncio.AbstractEventLoop) -> None:
    waiting = _waiting[loop]
    while waiting:
        if not (turn := waiting.popleft()).done():
            turn.set_result(None)
            loop.call_later(GAP_SECS, _give, loop)
            return
    del _waiting[loop]
