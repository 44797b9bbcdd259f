"""python3 -m unittest discover -s dev/bench"""

import json
import shutil
import threading
import unittest
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import wrk
from load import Load
from posts import BODY, Millrace


class Handler(BaseHTTPRequestHandler):
    """Counts appends per stream, and serves as many records."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/v1/basins":
            return self.respond(201, {})
        with self.server.lock:
            self.server.tails[self.stream()] += 1
        self.respond(503 if self.stream() == self.server.refused else 200, {})

    def do_GET(self) -> None:
        tail = self.server.tails[self.stream()]
        records = [{"seq_num": number, "body": self.server.body} for number in range(tail)]
        self.respond(200, {"tail": {"seq_num": tail}, "records": records})

    def stream(self) -> int:
        return int(self.path.split("/")[3].removeprefix("s-"))

    def respond(self, status: int, content: object) -> None:
        body = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@unittest.skipUnless(shutil.which("wrk"), "needs wrk")
class Posts(unittest.TestCase):
    def setUp(self) -> None:
        self.mock = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.mock.lock, self.mock.tails, self.mock.refused = threading.Lock(), Counter(), None
        self.mock.body = BODY
        self.port = self.mock.server_port
        threading.Thread(target=self.mock.serve_forever).start()
        self.addCleanup(self.mock.server_close)
        self.addCleanup(self.mock.shutdown)

    def test_a_count_reaches_each_new_stream_once(self) -> None:
        for first, count in [(0, 1), (1, 50)]:
            sent = wrk.send(self.port, Millrace.append, connections=4, streams=51, first=first, count=count)
            self.assertEqual(sent.requests, count)
        self.assertEqual(self.mock.tails, Counter(range(51)))

    def test_one_refusal_fails_the_run(self) -> None:
        self.mock.refused = 7
        with self.assertRaisesRegex(RuntimeError, "status: 1$"):
            wrk.send(self.port, Millrace.append, connections=4, streams=20, count=20)

    def test_a_lost_doubled_or_changed_record_is_found(self) -> None:
        server, load = Millrace(), Load("", warm_up=0.1, duration=0.1, streams=7, in_flight=4)
        server.prepare(self.port, load)
        answers = server.drive(self.port, load)
        server.verify(self.port, load, answers)
        right = self.mock.tails[5]
        for wrong in [right - 1, right + 1]:
            self.mock.tails[5] = wrong
            with self.assertRaisesRegex(RuntimeError, f"stream 5 has {wrong} records, .* after {right} acknowledged"):
                server.verify(self.port, load, answers)
        self.mock.tails[5], self.mock.body = right, BODY[1:]
        with self.assertRaisesRegex(RuntimeError, "of which 0 are intact"):
            server.verify(self.port, load, answers)


if __name__ == "__main__":
    unittest.main()
