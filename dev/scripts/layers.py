"""Fails if a crate has a forbidden dependency, or if its top-level modules import each other in a cycle.

It also fails if code other than tests deletes an object without a proof.
`make check` runs it from the repository's root. It relies on rustfmt's layout, and ignores comments and test modules.
The items that lib.rs or main.rs defines count as one more module.
"""

import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from pathlib import Path

# Also as indirect dependencies.
FORBIDDEN = {
    "millrace-metadata": {"openraft", "rocksdb"},
    "millrace-server-cluster": {"millrace-server-maintenance", "millrace-server-backup"},
}
# Crates that still have cycles.
EXEMPT = {"api", "client", "wal", "wal/relay", "jepsen", "jepsen/sim"}
EXEMPT |= {"server/bench", "server/channel", "server/copy", "server/node"}

TEST_MODULE = r"^#\[cfg\((?:a\w+\()?test\b.*\n(?:pub\S* )?mod \w+(?:;| \{(?s:.*?)^\})"
IMPORT = r"(?m)^(?:pub\S* )?use (?:crate::|self::)?(\w+)([^;]*);"


def code(file: Path) -> str:
    return re.sub(rf"(?m){TEST_MODULE}|(?:^| )//.*", "", file.read_text())


def children(file: Path) -> Iterator[tuple[str, Path]]:
    for name in re.findall(r"(?m)^(?:pub\S* )?mod (\w+);", code(file)):
        flat = file.parent / f"{name}.rs"
        yield name, flat if flat.exists() else file.parent / name / "mod.rs"


def uses(file: Path, depth: int = 1) -> Iterator[tuple[str, Path]]:
    """The names that a module and its descendants take from the crate's root, each with the file that uses it."""
    for path in re.findall(rf"\b(?:crate::|{'super::' * depth})(\w+|\{{[^;]*)", code(file)):
        while "::" in path:
            path = re.sub(r"::(?:\{[^{}]*\}|[^{]\w*)", "", path)
        yield from ((name, file) for name in re.findall(r"\w+", path))
    for _, child in children(file):
        yield from uses(child, depth + 1)


def cycle(root: Path) -> list[str]:
    """The imports that form a cycle; empty if there is none."""
    modules, text = dict(children(root)), code(root)
    owners = {name: root.name for name in re.findall(r"\b(?:fn|struct|enum|trait|type|const|static) (?=(\w+))", text)}
    owners |= {name: module for module, names in re.findall(IMPORT, text) for name in re.findall(r"\w+", names)}
    owners |= {module: module for module in modules}
    without_exports = re.sub(r"pub\S* use [^;]*;", "", text)
    graph = {root.name: {name: root for name in re.findall(r"(\w+)::", without_exports) if name in modules}}
    for module, path in modules.items():
        graph[module] = {owners[name]: file for name, file in uses(path) if owners.get(name, module) != module}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return [f"{graph[user][used]} uses {used}" for user, used in pairwise(reversed(error.args[1]))]
    return []


def unproven_deletes(file: Path) -> Iterator[str]:
    """Clippy and the tests build with the `testing` feature, so the compiler accepts such a call there."""
    if re.search(r"(?<!fn )(?<!pub use deletion::)\bunproven\b", code(file)):
        yield f"{file} uses `unproven`, which is only for tests; use `DeadKey::new` with a proof"
    for _, child in children(file):
        yield from unproven_deletes(child)


def problems() -> Iterator[str]:
    for crate in tomllib.loads(Path("Cargo.toml").read_text())["workspace"]["members"]:
        roots = [Path(crate, "src", name) for name in ("lib.rs", "main.rs")]
        yield from (line for root in roots if root.exists() for line in unproven_deletes(root))
        imports = [line for root in roots if root.exists() for line in cycle(root)]
        if imports and crate not in EXEMPT:
            yield "\n  ".join([f"{crate} has an import cycle; move the shared items to a lower module:", *imports])
        if not imports and crate in EXEMPT:
            yield f"{crate} has no import cycle; remove it from EXEMPT in {sys.argv[0]}"
    for package, forbidden in FORBIDDEN.items():
        tree = f"cargo tree --locked --all-features --edges normal --package {package}"
        for name in sorted(forbidden.intersection(subprocess.check_output(tree.split(), text=True).split())):
            yield f"{package} must not depend on {name}; see `{tree} --invert {name}`"


if __name__ == "__main__":
    status = 0
    for problem in problems():
        print(problem, file=sys.stderr)
        status = 1
    sys.exit(status)
