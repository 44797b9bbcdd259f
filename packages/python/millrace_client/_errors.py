"""The package's exceptions."""

import math


class MillraceError(Exception):
    """The server refused a request, or no node answered in time.

    `code` and `reason` are those of the HTTP API. With the code "unavailable", the request may have been applied.
    """

    def __init__(self, message: str, code: str = "", reason: str | None = None) -> None:
        super().__init__(message)
        self.code, self.reason = code, reason


class Closed(MillraceError):
    """The stream is closed, and accepts no more values."""


class Gone(MillraceError):
    """The stream does not exist, or no longer has the records that a follower needs."""


class Retry(Exception):
    """Raise it in a handler to retry the job after `secs`, or at most an hour. That counts an attempt."""

    def __init__(self, secs: float) -> None:
        super().__init__(secs)
        self.secs = math.ceil(min(max(secs, 0), 3600))
