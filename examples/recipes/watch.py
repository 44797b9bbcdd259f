"""Yields the state of every stream that a watch covers, and then every change. See docs/guides/recipes.md."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal
from urllib.parse import quote

from httpx import Client, TransportError
from s2_sdk import ReadUnwrittenError, S2Basin, SeqNum

Update = dict[str, Any] | Literal["reset", "listed"]


@dataclass
class Watch:
    http: Client  # in threads, it needs less CPU than AsyncClient
    basin: S2Basin
    name: str
    idle_seconds: int = 30

    async def follow(self) -> AsyncIterator[Update]:
        while True:
            first = page = await self.page()
            yield "reset"
            while True:
                for state in page["streams"]:
                    yield state
                if page["next_start_after"] is None:
                    break
                page = await self.page(start_after=page["next_start_after"])
            yield "listed"
            with suppress(ReadUnwrittenError):
                async for event in self.events(first["epoch"], first["next_seq_num"]):
                    yield event

    async def events(self, epoch: str, position: int) -> AsyncIterator[Update]:
        """Ends when events may have been missed."""
        stream = self.basin.stream(self.name)
        while True:
            async with stream.read_session(start=SeqNum(position), wait=self.idle_seconds) as session:
                async for batch in session:
                    for record in batch.records:
                        event = json.loads(record.body)
                        if (event["epoch"], record.seq_num) != (epoch, position):
                            return
                        position += 1
                        if "stream" in event:
                            yield event
            page = await self.page(limit=1)
            if (page["epoch"], page["next_seq_num"]) != (epoch, position):
                return

    async def page(self, **query: str | int) -> Any:
        path = f"/v1/streams/{quote(self.name, safe='')}/watched"
        request = self.http.build_request("GET", path, params=query, headers={"s2-basin": self.basin.name})
        for _ in range(30):  # outlasts a failover
            with suppress(TransportError):
                response = await asyncio.to_thread(self.http.send, request)
                if response.status_code < 500 and response.status_code not in (408, 429):
                    break
            await asyncio.sleep(1)
        else:
            response = await asyncio.to_thread(self.http.send, request)
        if not response.is_success:
            raise RuntimeError(f"failed to list {self.name}: {response.status_code} {response.text}")
        return response.json()
