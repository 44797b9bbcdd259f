"""The fixture `millrace`. pytest loads this module through the package's entry point."""

from collections.abc import Iterator

import pytest

from . import Server, start


def _millrace(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """A Millrace server for this test alone. The variables in its `env` point at it."""
    with start() as server:
        for name, value in server.env.items():
            monkeypatch.setenv(name, value)
        yield server


millrace = pytest.fixture(_millrace, name="millrace")
