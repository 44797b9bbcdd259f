"""An HTTP client for set-up and verification."""

import json
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPMessage
from typing import Any

FAILURES = (OSError, HTTPException)


@dataclass(frozen=True)
class Response:
    status: int
    headers: HTTPMessage
    # Parsed if it is JSON, and otherwise bytes.
    body: Any


class Client:
    """One HTTP/1.1 connection, for one thread. The headers go with every request."""

    def __init__(self, port: int, headers: dict[str, str] | None = None) -> None:
        self.connection = HTTPConnection("127.0.0.1", port, timeout=60)
        self.headers = headers or {}

    def __del__(self) -> None:
        self.connection.close()

    def send(self, method: str, path: str, body: Any = None) -> Response:
        """A body of bytes is sent as protobuf, any other as JSON."""
        headers = dict(self.headers)
        if isinstance(body, bytes):
            headers["content-type"] = "application/protobuf"
        elif body is not None:
            headers["content-type"] = "application/json"
            body = json.dumps(body).encode()
        try:
            self.connection.request(method, path, body, headers)
            response = self.connection.getresponse()
            content = response.read()
        except FAILURES:
            self.connection.close()
            raise
        is_json = content and "json" in response.getheader("content-type", "")
        return Response(response.status, response.headers, json.loads(content) if is_json else content)

    def ok(self, method: str, path: str, body: Any = None) -> Response:
        response = self.send(method, path, body)
        if response.status >= 300:
            raise RuntimeError(f"{method} {path} failed with status {response.status}: {response.body!r:.300}")
        return response
