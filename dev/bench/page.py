"""Runs every comparison with other servers, and writes the results into the benchmark page."""

import os
import re
import time
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import appends
import followers
import new_streams
import versus
from options import Benchmark, add_number
from plot import bars
from programs import ROOT
from report import Row, Table


@dataclass(frozen=True)
class Block:
    """A table of the page. The runner's own output has all columns."""

    benchmark: Benchmark
    columns: list[str]
    plotted: list[str] = field(default_factory=list)


PAGE = ROOT / "docs/internals/benchmarks.md"
BENCHMARKS = {it.name: it for it in [*versus.BENCHMARKS, *appends.BENCHMARKS]}
# The other loads of `small` are those of `compare`, and the page has each load once.
TAILS = [command for command in versus.SMALL if command.startswith("tail")]
APPEND_COLUMNS = ["records/s", "p50 ms", "p99 ms", "CPU µs/append", "peak MiB"]
DELIVERY_COLUMNS = ["delivery p50 ms", "delivery p99 ms"]
BLOCKS = {
    "compare": Block(BENCHMARKS["compare"], APPEND_COLUMNS, ["CPU µs/append", "p99 ms"]),
    "large": Block(BENCHMARKS["large"], ["records/s", "CPU s/GiB", "peak MiB"]),
    "tail": Block(replace(BENCHMARKS["small"], run=partial(versus.run, TAILS)), [*DELIVERY_COLUMNS, "CPU s/GiB"]),
    "unary": Block(BENCHMARKS["unary"], APPEND_COLUMNS, ["records/s", "CPU µs/append"]),
    "new-streams": Block(new_streams.BENCHMARK, ["streams/s", "p99 ms", "CPU µs/stream", "peak MiB"]),
    "followers": Block(
        followers.BENCHMARK,
        [*DELIVERY_COLUMNS, "CPU µs/delivery", "KiB/idle follower"],
        ["CPU µs/delivery", "KiB/idle follower"],
    ),
}
# Above this, percentiles measure the host of the virtual machine, so the row gets a dagger.
STOLEN_CORES_MAX = 0.03
# A program does not report how it was compiled.
BUILDS = {
    "thin": "the thin LTO build of `make build`",
    "fat": "a fat LTO build",
    "pgo": "a fat LTO build with profile-guided optimization",
}


def replace_block(page: str, name: str, text: str) -> str:
    """Replaces what stands between `<!-- NAME -->` and `<!-- /NAME -->`."""
    block = re.compile(f"(?<=<!-- {name} -->\n).*?(?=<!-- /{name} -->)", re.DOTALL)
    if not block.search(page):
        raise RuntimeError(f"the page has no block from <!-- {name} --> to <!-- /{name} -->")
    return block.sub(lambda _: f"\n{text}\n\n", page)


def excerpt(rows: list[Row], columns: list[str]) -> str:
    """A Markdown table of these columns, which names each load only in its first row."""
    table, previous = Table(), None
    for row in rows:
        load = row["load"] if "load" in row else row["command"]
        mark = " †" if float(row.get("stolen cores", 0)) > STOLEN_CORES_MAX else ""
        labels: Row = {"load": "" if load == previous else load, "server": f"{row['server']}{mark}"}
        table.rows.append(labels | {name: row[name] for name in columns})
        previous = load
    return table.markdown()


def write_block(page: Path, name: str, rows: list[Row]) -> None:
    block = BLOCKS[name]
    text = excerpt(rows, block.columns)
    if block.plotted:
        plot = page.with_name(f"{page.stem}-{name}.svg")
        plot.write_text(bars(rows, block.plotted))
        text += f"\n\n![Bar charts of {' and '.join(block.plotted)} from the table above]({plot.name})"
    page.write_text(replace_block(page.read_text(), name, text))


def conditions(options: Namespace) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{os.cpu_count()} cores ({model[1] if model else os.uname().machine})"
    return (
        f'Medians from `make bench ARGS="page --rounds {options.rounds} --seconds {options.seconds:g} '
        f'--build {options.build}"`, with {BUILDS[options.build]}, '
        f"in {time.strftime('%B %Y')}, on {machine} with Linux {os.uname().release.partition('-')[0]}."
    )


def measure(benchmark: Benchmark, options: Namespace) -> list[Table]:
    """With the benchmark's own defaults for all options that this one lacks."""
    defaults = ArgumentParser()
    benchmark.add_options(defaults)
    return benchmark.run(Namespace(**vars(defaults.parse_args([])) | vars(options)))


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--seconds", 5, "measured time of a run", minimum=0.1)
    parser.add_argument("--build", choices=BUILDS, required=True, help="how Millrace was compiled; the page states it")
    parser.add_argument("--page", type=Path, default=PAGE, metavar="FILE", help="the plots are written beside it")


def run(options: Namespace) -> list[Table]:
    # Fails now instead of after the measurement.
    for name in ["conditions", *BLOCKS]:
        replace_block(options.page.read_text(), name, "")
    results = []
    for name, block in BLOCKS.items():
        tables = measure(block.benchmark, options)
        write_block(options.page, name, tables[-1].rows)
        results += tables
    servers = {row["server"]: row for table in results for row in table.rows if "version" in row}
    text = f"{conditions(options)}\n\n{Table(servers.values()).markdown()}"
    options.page.write_text(replace_block(options.page.read_text(), "conditions", text))
    return results


BENCHMARK = Benchmark("page", "every comparison, written into the benchmark page", add_options, run, rounds=5)
