"""An HTTP/1.1 proxy that makes a local S3 server as slow as one in a cloud: distant.py PORT BEHIND SHAPE.

The shapes are those of wal/src/zone/shaped.rs. `GET /downloaded` returns the bytes of all responses so far.
"""

import asyncio
import math
import random
import sys
from dataclasses import dataclass
from statistics import NormalDist

PIECE = 1 << 18
BYTES_PER_SECOND = 85 << 20
# The median and p99 in milliseconds, of writes and of other requests.
SHAPES = {"standard": ((45, 250), (25, 150)), "express": ((6, 20), (5, 15))}


def draw_seconds(median: float, p99: float) -> float:
    spread = math.log(p99 / median) / NormalDist().inv_cdf(0.99)
    return min(random.lognormvariate(math.log(median), spread), 10 * p99) / 1000


@dataclass
class Exchange:
    """The current request of a connection."""

    # When the next bytes of its response may arrive. The server's own time is part of the drawn latency.
    due: float = 0
    is_answered: bool = True


@dataclass
class Proxy:
    behind: int
    shape: str
    downloaded: int = 0

    async def connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        responses, requests = await asyncio.open_connection("127.0.0.1", self.behind)
        exchange = Exchange()
        both = self.upload(reader, requests, writer, exchange), self.download(responses, writer, exchange)
        tasks = [asyncio.create_task(it) for it in both]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        requests.close()
        writer.close()

    async def upload(
        self, reader: asyncio.StreamReader, to: asyncio.StreamWriter, back: asyncio.StreamWriter, exchange: Exchange
    ) -> None:
        while piece := await reader.read(PIECE):
            if exchange.is_answered:
                if piece.startswith(b"GET /downloaded "):
                    back.write(b"HTTP/1.0 200 OK\r\n\r\n%d" % self.downloaded)
                    return
                latency = draw_seconds(*SHAPES[self.shape][not piece.startswith((b"PUT", b"POST"))])
                exchange.due, exchange.is_answered = asyncio.get_running_loop().time() + latency, False
            exchange.due += len(piece) / BYTES_PER_SECOND
            to.write(piece)

    async def download(self, reader: asyncio.StreamReader, to: asyncio.StreamWriter, exchange: Exchange) -> None:
        while piece := await reader.read(PIECE):
            # An upload goes on after `100 Continue`.
            if not piece.startswith(b"HTTP/1.1 100"):
                exchange.due += len(piece) / BYTES_PER_SECOND
                exchange.is_answered = True
                await asyncio.sleep(exchange.due - asyncio.get_running_loop().time())
            self.downloaded += len(piece)
            to.write(piece)


async def serve(port: int, proxy: Proxy) -> None:
    async with await asyncio.start_server(proxy.connect, "127.0.0.1", port, backlog=1024) as server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1]), Proxy(int(sys.argv[2]), sys.argv[3])))
