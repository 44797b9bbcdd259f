"""Reads the commands of the manual."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
OPERATOR = "operator"


def sections(page: str) -> dict[str, list[str]]:
    """The `sh` and `ini` blocks below each heading. Those of the introduction are under an empty title."""
    parts = ["", *re.split(r"(?m)^##+ (.*)\n", (ROOT / "docs" / page).read_text())]
    pairs = zip(parts[::2], parts[1::2], strict=True)
    return {title: re.findall(r"(?ms)^```(?:sh|ini)\n(.*?)^```$", text) for title, text in pairs}


def steps(block: str) -> list[tuple[str, str]]:
    """Each host with its commands, from the `# On HOST, …:` comments."""
    before, *parts = re.split(r"(?m)^# On (.*):\n", block)
    assert parts and not before, f"this block does not begin with `# On HOST:`\n{block}"
    return [
        (host.removesuffix(".example").replace("your machine", OPERATOR), code)
        for hosts, code in zip(parts[::2], parts[1::2], strict=True)
        for host in hosts.split(", ")
    ]
