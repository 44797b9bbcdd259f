"""Reads the commands of docs/operate/runbooks.md."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
OPERATOR = "your machine"


@dataclass(frozen=True)
class Step:
    """The commands below one `# On MACHINE, …:` comment."""

    machines: list[str]
    code: str


def blocks(text: str) -> list[str]:
    return re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def steps(block: str) -> list[Step]:
    before, *parts = re.split(r"^# On (.*):\n", block, flags=re.MULTILINE)
    if before or not parts:
        raise ValueError(f"this block does not begin with `# On MACHINE:`\n{block}")
    pairs = zip(parts[::2], parts[1::2], strict=True)
    return [Step(machines.replace(".example", "").split(", "), code) for machines, code in pairs]


_introduction, *_sections = re.split(r"^## (.*)\n", (ROOT / "docs/operate/runbooks.md").read_text(), flags=re.MULTILINE)

(PREAMBLE,) = blocks(_introduction)
"""What a shell on a node's machine begins with."""

RUNBOOKS = {
    title: [steps(block) for block in blocks(text)] for title, text in zip(_sections[::2], _sections[1::2], strict=True)
}
"""The blocks below each heading."""
