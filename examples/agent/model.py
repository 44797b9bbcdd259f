"""A mock model. It counts, so that a missing or repeated word shows, and needs an approval to "buy" anything."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from itertools import islice
from typing import Any

WORDS = 200
SECS_PER_WORD = 0.04


async def generate(log: list[Any], turn: str, written: list[Any], is_approved: bool | None) -> AsyncIterator[Any]:
    """Yields the chunks that follow `written`. A real model would get the whole `log` as its context."""
    question = next(entry["text"] for entry in log if entry.get("ask") == turn)
    for chunk in islice(whole_answer(question, is_approved), len(written), None):
        await asyncio.sleep(SECS_PER_WORD)
        yield chunk


def whole_answer(question: str, is_approved: bool | None) -> Iterator[Any]:
    yield {"type": "text", "text": f"You asked: {question}\n"}
    if "buy" in question.lower():
        yield {"type": "approval", "action": "Buy it?"}
        yield {"type": "text", "text": "I bought it.\n" if is_approved else "I did not buy it.\n"}
    for number in range(1, WORDS + 1):
        yield {"type": "text", "text": f"{number} "}
