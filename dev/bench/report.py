"""Turns, medians, tables and JSON."""

import json
import os
import sys
from argparse import Namespace
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import TypeVar

T = TypeVar("T")
# Cells by column heading. Strings are labels, and numbers are figures.
Row = dict[str, str | float]


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def in_turns(contenders: Sequence[T], rounds: int) -> Iterator[T]:
    """Each contender once per round. The order alternates, so that none always follows the same one."""
    for number in range(rounds):
        yield from contenders if number % 2 == 0 else reversed(contenders)


class Table:
    """Collects runs, and has one row of medians for all runs with the same labels."""

    def __init__(self, runs: Iterable[Row] = ()) -> None:
        self.runs: list[Row] = []
        self.rows: list[Row] = []
        for run in runs:
            self.add(run)

    def add(self, run: Row) -> None:
        progress(", ".join(cell(value) + ("" if isinstance(value, str) else f" {name}") for name, value in run.items()))
        self.runs.append(run)
        groups: dict[tuple[str, ...], list[Row]] = {}
        for each in self.runs:
            groups.setdefault(tuple(value for value in each.values() if isinstance(value, str)), []).append(each)
        self.rows = [medians(group) for group in groups.values()]

    def markdown(self) -> str:
        headings = list(dict.fromkeys(name for row in self.rows for name in row))
        lines = [headings, *([cell(row.get(name, "")) for name in headings] for row in self.rows)]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        lines.insert(1, ["-" * width for width in widths])
        return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines)


def medians(runs: list[Row]) -> Row:
    return {
        name: value if isinstance(value, str) else median(float(run[name]) for run in runs if name in run)
        for name, value in runs[0].items()
    }


def cell(value: str | float) -> str:
    if isinstance(value, str):
        return value
    digits = 0 if abs(value) >= 100 or value == int(value) else 1 if abs(value) >= 10 else 2
    return f"{value:,.{digits}f}"


def publish(tables: list[Table], options: Namespace) -> None:
    """Prints the tables, and writes the JSON if --json asks for it."""
    tables = [table for table in tables if table.rows]
    for table in tables:
        print(f"\n{table.markdown()}", file=sys.stderr if options.json == "-" else sys.stdout)
    report = {
        "machine": {"cores": os.cpu_count(), "kernel": os.uname().release},
        "options": vars(options),
        "tables": [{"medians": table.rows, "runs": table.runs} for table in tables],
    }
    text = json.dumps(report, indent=2, default=str, ensure_ascii=False)
    if options.json == "-":
        print(text)
    elif options.json:
        Path(options.json).write_text(text + "\n")
