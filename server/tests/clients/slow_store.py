"""An S3 server on loopback that can keep readers waiting. As much of S3 as a node asks for: one bucket, in memory."""

import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape

DATE = "Thu, 01 Jan 2026 00:00:00 GMT"


class SlowStore(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.objects: dict[str, bytes] = {}
        self.creating = threading.Lock()
        self.slow_until = 0.0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @property
    def url(self) -> str:
        """The bucket, as `--store` takes it. The keys are any, and given: without them a node would look for some."""
        endpoint = f"http://127.0.0.1:{self.server_port}"
        return f"s3://bucket?region=x&endpoint={endpoint}&allow_http=true&access_key_id=x&secret_access_key=x"

    def answer_nothing_for(self, seconds: float) -> None:
        """Whoever reads an object waits so long from now on."""
        self.slow_until = time.monotonic() + seconds

    def handle_error(self, request, client_address) -> None:
        """A node that gave up waiting is gone."""


class Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: SlowStore

    def log_message(self, *_) -> None:
        pass

    def do_GET(self) -> None:
        query = parse_qs(urlsplit(self.path).query)
        if "list-type" in query:
            return self.list(query.get("prefix", [""])[0])
        time.sleep(max(0.0, self.server.slow_until - time.monotonic()))
        found = self.server.objects.get(self.key)
        if found is None:
            return self.reply(404, b"<Error><Code>NoSuchKey</Code></Error>")
        first, last = self.range(len(found))
        self.reply(206, found[first : last + 1], {"content-range": f"bytes {first}-{last}/{len(found)}"})

    def do_HEAD(self) -> None:
        found = self.server.objects.get(self.key)
        self.reply(404 if found is None else 200, found or b"")

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        with self.server.creating:
            if self.headers.get("if-none-match") == "*" and self.key in self.server.objects:
                return self.reply(412)
            self.server.objects[self.key] = body
        self.reply(200)

    def do_DELETE(self) -> None:
        self.server.objects.pop(self.key, None)
        self.reply(204)

    @property
    def key(self) -> str:
        return unquote(urlsplit(self.path).path).removeprefix("/bucket/")

    def range(self, length: int) -> tuple[int, int]:
        first, _, last = self.headers.get("range", "bytes=0-").removeprefix("bytes=").partition("-")
        if not first:
            return max(0, length - int(last)), length - 1
        return int(first), min(int(last or length), length - 1)

    def list(self, prefix: str) -> None:
        objects = "".join(
            f"<Contents><Key>{escape(key)}</Key><Size>{len(body)}</Size>"
            "<LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>x</ETag></Contents>"
            for key, body in sorted(self.server.objects.items())
            if key.startswith(prefix)
        )
        self.reply(200, f"<ListBucketResult><IsTruncated>false</IsTruncated>{objects}</ListBucketResult>".encode())

    def reply(self, status: int, body: bytes = b"", headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in {"etag": "x", "last-modified": DATE, **(headers or {})}.items():
            self.send_header(name, value)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
