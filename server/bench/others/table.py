"""The results, as a table."""

from collections.abc import Iterable
from dataclasses import dataclass

from load import Figures

# Heading, field and digits of each figure.
FIGURES = [
    ("records/s", "records_s", 0),
    ("ack p50 ms", "ack_p50_ms", 2),
    ("p99 ms", "ack_p99_ms", 2),
    ("server cores", "server_cores", 2),
    ("CPU µs/append", "server_cpu_us", 1),
    ("busiest process", "busiest_cpu_us", 1),
    ("peak MiB", "server_peak_mib", 0),
    ("client cores", "client_cores", 2),
]


@dataclass(frozen=True)
class Row:
    """One server under one load."""

    load: str
    server: str
    version: str
    durability: str
    # Whether acknowledgements wait for a sync; `None` if that was not found out.
    synced_first: bool | None
    medians: Figures
    runs: list[Figures]


def render(rows: list[Row]) -> str:
    """The rows of each load under its name."""
    cells = [["server", "version", "durability", "synced first", *(heading for heading, _, _ in FIGURES)]]
    cells += [_cells(row) for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    heads, *lines = [_aligned(line, widths) for line in cells]
    table = [heads]
    load = None
    for row, line in zip(rows, lines, strict=True):
        if row.load != load:
            load = row.load
            table += ["", load]
        table.append(line)
    return "\n".join(table)


def print_markdown(columns: list[str], rows: Iterable[list[str]]) -> None:
    """Each row as soon as it is there: one takes long."""
    print(f"| {' | '.join(columns)} |\n{'|---' * len(columns)}|", flush=True)
    for row in rows:
        print(f"| {' | '.join(row)} |", flush=True)


def _aligned(cells: list[str], widths: list[int]) -> str:
    """Texts to the left, figures to the right."""
    texts = len(cells) - len(FIGURES)
    padded = [
        cell.ljust(width) if column < texts else cell.rjust(width)
        for column, (cell, width) in enumerate(zip(cells, widths, strict=True))
    ]
    return "  ".join(padded)


def _cells(row: Row) -> list[str]:
    synced = {True: "yes", False: "NO", None: "?"}[row.synced_first]
    values = [(getattr(row.medians, field), digits) for _, field, digits in FIGURES]
    numbers = ["-" if value is None else f"{value:,.{digits}f}" for value, digits in values]
    return [row.server, row.version, row.durability, synced, *numbers]
