"""Spaces out the appends that nobody waits for.

A request costs httpx a millisecond or more. Without a limit, many writers would take the event loop from the handlers.
A busy loop runs its timers late, so it gives fewer turns, but nobody waits for longer than WAIT_SECS_MAX.
"""

import asyncio
from collections import deque
from weakref import WeakKeyDictionary

GAP_SECS = 0.004
WAIT_SECS_MAX = 2.0

# A loop is in here while its timer runs. Each turn has its deadline.
_waiting: WeakKeyDictionary[asyncio.AbstractEventLoop, deque[tuple[asyncio.Future[None], float]]] = WeakKeyDictionary()


def next_turn() -> asyncio.Future[None]:
    """Setting its result, or canceling it, gives up the place in the line."""
    loop = asyncio.get_running_loop()
    turn, is_idle = loop.create_future(), loop not in _waiting
    _waiting.setdefault(loop, deque()).append((turn, loop.time() + WAIT_SECS_MAX))
    if is_idle:
        _give(loop)
    return turn


def _give(loop: asyncio.AbstractEventLoop) -> None:
    waiting, has_given = _waiting[loop], False
    while waiting and (not has_given or waiting[0][1] <= loop.time()):
        if not (turn := waiting.popleft()[0]).done():
            turn.set_result(None)
            has_given = True
    if has_given:
        loop.call_later(GAP_SECS, _give, loop)
    else:
        del _waiting[loop]
