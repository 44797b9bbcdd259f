"""Runs each section of docs/guides/use-it-with.md with the packages that this folder pins."""

import json
import re
import sys
import unittest
from functools import partial
from importlib.metadata import version
from pathlib import Path

from test_docs import ROOT, blocks, case, run_examples

PAGE = (ROOT / "docs/guides/use-it-with.md").read_text()


def npm_version(name):
    return json.loads(Path(sys.prefix, "node_modules", re.sub(r"@\d+$", "", name), "package.json").read_text())[
        "version"
    ]


class PageTest(unittest.TestCase):
    def test_the_page_names_the_tested_versions(self):
        rows = re.findall(r"`(npm|pip) install (.*)` \| (.*) \|", PAGE)
        self.assertTrue(rows)
        for tool, names, versions in rows:
            self.assertEqual(versions, ", ".join(map(npm_version if tool == "npm" else version, names.split())))


def load_tests(_loader, suite, _pattern):
    setup, *sections = PAGE.split("\n## ")
    for section in sections:
        if any(block.runnable for block in blocks(section)):
            suite.addTest(case(section.partition("\n")[0], partial(run_examples, f"{setup}\n{section}")))
    return suite
