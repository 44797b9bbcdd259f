"""Bar charts in SVG."""

from html import escape
from itertools import groupby

from report import Row, cell

PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH, LINE = 540, 90, 360, 20


def bars(rows: list[Row], columns: list[str]) -> str:
    """A line of panels for each column, with a panel for each load and a bar for each server."""
    panels = [list(group) for _, group in groupby(rows, lambda row: row["load"])]
    parts, top = [], 0
    for column in columns:
        for index, panel in enumerate(panels):
            parts.append(f'<g transform="translate({10 + index * PANEL_WIDTH} {top})">{_panel(panel, column)}</g>')
        top += LINE * (2 + max(map(len, panels)))
    size = f'width="{PANEL_WIDTH * len(panels)}" height="{top}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"])


def _panel(rows: list[Row], column: str) -> str:
    better = "higher" if column.endswith("/s") else "lower"
    title = escape(f"{rows[0]['load']}: {column}")
    parts = [f'<text y="{LINE}"><tspan font-weight="bold">{title}</tspan> ({better} is better)</text>']
    most = max(float(row[column]) for row in rows) or 1
    for line, row in enumerate(rows, start=2):
        name, length, y = str(row["server"]), round(BAR_WIDTH * float(row[column]) / most), line * LINE
        color = "#1f6feb" if name.startswith("millrace") else "#8c959f"
        parts += [
            f'<text y="{y}">{escape(name)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{y - 11}" width="{length}" height="14" fill="{color}"/>',
            f'<text x="{LABEL_WIDTH + length + 5}" y="{y}">{cell(row[column])}</text>',
        ]
    return "".join(parts)
