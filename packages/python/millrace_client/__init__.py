"""Workers, writers and followers for Millrace's durable streams of JSON values."""

from ._client import Client
from ._errors import Closed, Gone, MillraceError, Retry
from ._job import Job, Record
from ._writer import Writer

__all__ = ["Client", "Closed", "Gone", "Job", "MillraceError", "Record", "Retry", "Writer"]
