"""A local S3 server that counts requests, and proxies that add a cloud's latency to it."""

import os
import re
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from http_client import Client
from processes import free_port
from programs import find, output, script
from servers import Server, scratch

COUNTED = re.compile(r'^SeaweedFS_s3_request_total\{.*type="(\w+)".*\} (\S+)$', re.MULTILINE)


@dataclass(frozen=True)
class Bucket:
    port: int
    metrics_port: int

    def requests(self) -> Counter[str]:
        """All requests so far, by method."""
        total: Counter[str] = Counter()
        for method, count in COUNTED.findall(Client(self.metrics_port).ok("GET", "/metrics").body.decode()):
            total[method] += int(float(count))
        return total

    def sizes(self, prefix: str) -> dict[str, int]:
        """The bytes of each object whose key begins with the prefix."""
        user = f"{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}"
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", user, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        url = f"http://127.0.0.1:{self.port}/test?list-type=2&max-keys=60000&prefix={prefix}"
        listed = output(find("CURL", "curl", "s3"), "--fail", "--noproxy", "*", *signed, url)
        if "<IsTruncated>false" not in listed:
            raise RuntimeError(f"there are too many objects under {prefix}")
        return {key: int(size) for key, size in re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", listed)}


def store_url(port: int, prefix: str) -> str:
    return f"s3://test/{prefix}?endpoint=http://127.0.0.1:{port}"


@contextmanager
def s3_server(parent: Path) -> Iterator[Bucket]:
    """Puts its credentials into the environment, for the processes that are started afterwards."""
    bucket = Bucket(free_port(), free_port())
    os.environ["S3_METRICS_PORT"] = str(bucket.metrics_port)
    with scratch("s3", parent) as directory:
        try:
            script("s3-server.sh", "up", directory, str(bucket.port))
            script("s3-server.sh", "wait", directory)
            os.environ.update(re.findall(r"(AWS_\w+)=(\S+)", script("s3-server.sh", "env", directory)))
            yield bucket
        finally:
            script("s3-server.sh", "down", directory)


class Delay(Server):
    """A proxy with the latency of S3 Standard or Express."""

    name = "delay"

    def __init__(self, bucket: Bucket, shape: str) -> None:
        self.arguments = [str(bucket.port), shape]

    def program(self) -> str:
        return sys.executable

    def command(self, directory: Path, port: int) -> list[str]:
        return [self.program(), str(Path(__file__).resolve().with_name("distant.py")), str(port), *self.arguments]


def downloaded_bytes(delay_port: int) -> int:
    return int(Client(delay_port).ok("GET", "/downloaded").body)
