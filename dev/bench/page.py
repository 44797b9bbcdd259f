"""Runs every comparison with other servers, and writes the results into the benchmark page."""

import os
import re
import time
from argparse import ArgumentParser, Namespace
from pathlib import Path

import appends
import followers
import new_streams
import versus
from options import Benchmark, add_number
from plot import bars
from programs import ROOT
from report import Table

PAGE = ROOT / "docs/internals/benchmarks.md"
BENCHMARKS = {
    it.name: it for it in [*versus.BENCHMARKS, *appends.BENCHMARKS, new_streams.BENCHMARK, followers.BENCHMARK]
}
# For each block of the page, its benchmarks and the columns that its plot shows.
BLOCKS = {
    "versus": (["small", "large"], []),
    "compare": (["compare"], ["CPU µs/append", "p99 ms"]),
    "unary": (["unary"], ["records/s", "CPU µs/append"]),
    "new-streams": (["new-streams"], []),
    "followers": (["followers"], ["CPU µs/delivery", "KiB/idle follower"]),
}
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


def conditions(options: Namespace) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{os.cpu_count()} cores ({model[1] if model else os.uname().machine})"
    return (
        f'Medians from `make bench ARGS="page --rounds {options.rounds} --seconds {options.seconds:g} '
        f'--build {options.build}"`, with {BUILDS[options.build]}, '
        f"in {time.strftime('%B %Y')}, on {machine} with Linux {os.uname().release.partition('-')[0]}."
    )


def measure(name: str, options: Namespace) -> list[Table]:
    """With the benchmark's own defaults for all options that this one lacks."""
    defaults = ArgumentParser()
    BENCHMARKS[name].add_options(defaults)
    return BENCHMARKS[name].run(Namespace(**vars(defaults.parse_args([])) | vars(options)))


def add_options(parser: ArgumentParser) -> None:
    add_number(parser, "--seconds", 5, "measured time of a run", minimum=0.1)
    parser.add_argument("--build", choices=BUILDS, required=True, help="how Millrace was compiled; the page states it")
    parser.add_argument("--page", type=Path, default=PAGE, metavar="FILE", help="the plots are written beside it")


def run(options: Namespace) -> list[Table]:
    # Fails now instead of after the measurement.
    for block in ["conditions", *BLOCKS]:
        replace_block(options.page.read_text(), block, "")
    results = []
    for block, (names, plotted) in BLOCKS.items():
        tables = [table for name in names for table in measure(name, options)]
        parts = [table.markdown() for table in tables if "version" not in table.rows[0]]
        if plotted:
            plot = options.page.with_name(f"{options.page.stem}-{block}.svg")
            plot.write_text(bars(tables[-1].rows, plotted))
            parts.append(f"![Bar charts of {' and '.join(plotted)} from the table above]({plot.name})")
        options.page.write_text(replace_block(options.page.read_text(), block, "\n\n".join(parts)))
        results += tables
    servers = {row["server"]: row for table in results for row in table.rows if "version" in row}
    text = f"{conditions(options)}\n\n{Table(servers.values()).markdown()}"
    options.page.write_text(replace_block(options.page.read_text(), "conditions", text))
    return results


BENCHMARK = Benchmark("page", "every comparison, written into the benchmark page", add_options, run, rounds=5)
