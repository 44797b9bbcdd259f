"""python3 -m unittest discover -s dev/bench"""

import re
import shutil
import socket
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path
from threading import Thread
from unittest.mock import patch

import followers
import nats
import page
import redis
from load import Load
from report import Table, in_turns
from servers import running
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


class NatsStreams(unittest.TestCase):
    def prepare(self, *replies: bytes) -> None:
        """Creates one stream on a server that sends these replies in turn. An empty one is lost."""

        def serve() -> None:
            with listener.accept()[0] as server, server.makefile("rb") as lines:
                requests = (line for line in lines if line.startswith(b"PUB"))
                for reply, _ in zip(replies, requests, strict=False):
                    server.sendall(reply and b"MSG made 1 %d\r\n%s\r\n" % (len(reply), reply))

        with socket.create_server(("127.0.0.1", 0)) as listener, patch("wire.PATIENCE_SECONDS", 1):
            Thread(target=serve, daemon=True).start()
            nats.Nats().prepare(listener.getsockname()[1], Load("", warm_up=0, duration=0, streams=1))

    def test_a_creation_is_repeated_after_a_lost_reply_and_without_peers(self) -> None:
        self.prepare(b"", b'{"error":"no suitable peers"}', b'{"created":"2027-01-01"}')

    def test_another_error_fails_the_run(self) -> None:
        with self.assertRaisesRegex(RuntimeError, "insufficient storage"):
            self.prepare(b'{"error":"insufficient storage"}', b'{"created":"2027-01-01"}')


class Reports(unittest.TestCase):
    def test_the_order_alternates(self) -> None:
        self.assertEqual("".join(in_turns("abc", 3)), "abccbaabc")

    def test_runs_with_the_same_labels_share_a_row_of_medians(self) -> None:
        runs = [("a", 9000, 0.5), ("b", 12.34, 7), ("a", 1000, 0.125), ("a", 2000, 0.75)]
        table = Table({"server": server, "rate": rate, "ms": ms} for server, rate, ms in runs)
        lines = ["| server | rate  | ms   |", "| ------ | ----- | ---- |", "| a      | 2,000 | 0.50 |"]
        self.assertEqual(table.markdown().splitlines(), [*lines, "| b      | 12.3  | 7    |"])

    def test_only_the_named_block_of_the_page_is_replaced(self) -> None:
        text = "<!-- a -->\n%s<!-- /a -->\nkept\n<!-- b -->\nkept\n<!-- /b -->\n"
        self.assertEqual(page.replace_block(text % "old\n", "a", r"new \1"), text % "\nnew \\1\n\n")
        with self.assertRaisesRegex(RuntimeError, "no block"):
            page.replace_block(text, "c", "")

    def test_the_page_gets_chosen_columns_and_marks_stolen_time(self) -> None:
        runs = [("x", "a", 0), ("x", "b", 0.2), ("y", "a", 0.03)]
        rows = [{"load": load, "server": name, "ms": 1, "MiB": 2, "stolen cores": lost} for load, name, lost in runs]
        head = ["| load | server | ms |", "| ---- | ------ | -- |"]
        body = ["| x    | a      | 1  |", "|      | b †    | 1  |", "| y    | a      | 1  |"]
        self.assertEqual(page.excerpt(rows, ["ms"]).splitlines(), head + body)

    def test_the_published_blocks_have_the_columns_that_would_be_written(self) -> None:
        for name, block in page.BLOCKS.items():
            headings = page.PAGE.read_text().partition(f"<!-- {name} -->\n\n")[2].partition("\n")[0]
            self.assertEqual([it.strip() for it in headings.split("|")[1:-1]], ["load", "server", *block.columns])


class Following(unittest.TestCase):
    def follow(self, *numbers: int) -> None:
        """The records come byte by byte."""
        with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as cleanup:
            following = followers.Followers(followers.Electric(), listener.getsockname()[1], cleanup)
            following.add()
            server = cleanup.enter_context(listener.accept()[0])
            for byte in "".join(map(followers.body, numbers)).encode():
                server.sendall(bytes([byte]))
                following.receive(10)
            self.assertEqual(tuple(number for number, _ in following.arrivals), numbers)

    def test_a_lost_doubled_or_late_record_is_found(self) -> None:
        self.follow(1, 2, 3)
        for wrong in [(1, 3), (1, 1), (2, 1)]:
            with self.assertRaisesRegex(RuntimeError, "instead of"):
                self.follow(*wrong)


class LateRedis(redis.Redis):
    def command(self, directory: Path, port: int) -> list[str]:
        return [*super().command(directory, port), "--appendfsync", "everysec"]


@unittest.skipUnless(shutil.which("redis-server") and shutil.which("strace"), "needs redis-server and strace")
class OnRedis(unittest.TestCase):
    def test_a_rate_is_kept_and_all_is_acknowledged(self) -> None:
        with tempfile.TemporaryDirectory() as directory, running(redis.Redis(), Path(directory)) as instance:
            server, load = redis.Redis(), Load("", warm_up=0.1, duration=0.4, streams=7, rate=500)
            answers = server.drive(instance.port, load)
            server.verify(instance.port, load, answers)
            # The total stays right.
            answers.by_stream.update({3: 1, 4: -1})
            with self.assertRaisesRegex(RuntimeError, "intact records after"):
                server.verify(instance.port, load, answers)
        self.assertAlmostEqual(answers.appends, 250, delta=1)

    def test_a_server_that_answers_first_is_found_out(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            self.assertIs(waits_for_sync(redis.Redis(), Path(directory)), True)
            self.assertIs(waits_for_sync(LateRedis(), Path(directory)), False)


if __name__ == "__main__":
    unittest.main()
