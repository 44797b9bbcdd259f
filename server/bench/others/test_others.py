"""python3 -m unittest discover -s server/bench/others"""

import re
import shutil
import socket
import tempfile
import unittest
from pathlib import Path

import nats
import redis
from floor import WireFloor
from load import Load
from quiet import uploads
from synced import waits_for_sync
from wire import Connection


class Acknowledgements(unittest.TestCase):
    def counted(self, pattern: re.Pattern[bytes], said: bytes) -> list[tuple[int, float]]:
        """Sends to the streams 7, 8 and 7 at the times 1, 2 and 3. The answer comes byte by byte."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            connection = Connection(listener.getsockname()[1], {7: b"seven", 8: b"eight"}, pattern)
            server, _ = listener.accept()
        with server, connection.socket:
            for stream, due in [(7, 1), (8, 2), (7, 3)]:
                connection.send([stream], due)
            done = []
            for byte in said:
                server.sendall(bytes([byte]))
                done += connection.receive()
        return done

    def test_redis_answers_in_order(self) -> None:
        self.assertEqual(self.counted(redis.ADDED, b"$15\r\n1766300000000-0\r\n" * 3), [(7, 1), (8, 2), (7, 3)])

    def test_nats_names_the_stream(self) -> None:
        stored = b'MSG stored.%d 1 26\r\n{"stream":"S7","seq":161}\r\n'
        said = b'INFO {"version":"2"}\r\n' + stored % 7 + b"PING\r\n" + stored % 7 + stored % 8
        self.assertEqual(self.counted(nats.STORED, said), [(7, 1), (7, 3), (8, 2)])


class Loads(unittest.TestCase):
    def test_a_rate_is_kept_and_all_is_acknowledged(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            figures = WireFloor().measure(Load("", warm_up=0.1, duration=0.4, streams=7, rate=500), Path(directory))
        self.assertAlmostEqual(figures.appends, 250, delta=1)
        self.assertAlmostEqual(figures.records_s, 500, delta=50)


class Uploads(unittest.TestCase):
    def metrics(self, seconds: float, counts: list[int]) -> str:
        bounds = zip(["0.002", "0.004", "0.008", "+Inf"], counts, strict=True)
        lines = [f'millrace_wal_put_seconds_bucket{{le="{bound}",zone="0"}} {count}' for bound, count in bounds]
        return "\n".join([f'millrace_wal_put_seconds_sum{{zone="0"}} {seconds}', *lines])

    def test_only_those_between_two_readings_count(self) -> None:
        mean, p99 = uploads(self.metrics(5, [0, 0, 0, 7]), self.metrics(5.3, [10, 98, 100, 107]))
        self.assertAlmostEqual(mean, 3)
        self.assertAlmostEqual(p99, 6)


class LateRedis(redis.Redis):
    def commands(self, directory: Path, port: int) -> list[list[str]]:
        return [[*command, "--appendfsync", "everysec"] for command in super().commands(directory, port)]


@unittest.skipUnless(shutil.which("redis-server") and shutil.which("strace"), "needs redis-server and strace")
class Synced(unittest.TestCase):
    def test_a_server_that_answers_first_is_found_out(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            self.assertIs(waits_for_sync(redis.Redis(), Path(directory)), True)
            self.assertIs(waits_for_sync(LateRedis(), Path(directory)), False)


if __name__ == "__main__":
    unittest.main()
