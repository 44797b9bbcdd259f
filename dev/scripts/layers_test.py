"""Checks that layers.py finds what it should. `make check` runs it."""

import tempfile
import unittest
from pathlib import Path

import layers

TESTS = '#[cfg(test)]\nmod tests {\n    fn f() {\n        unproven("a");\n    }\n}\n'


class Layers(unittest.TestCase):
    def crate(self, files: dict[str, str]) -> Path:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in files.items():
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text(text)
        return directory / "lib.rs"

    def test_unproven_is_refused_in_product_code_only(self) -> None:
        for text, is_refused in [
            ('store.delete(&millrace_wal::unproven("a"));\n', True),
            ("use millrace_wal::{DeadKey, unproven as dead};\n", True),
            ("keys.map(unproven);\n", True),
            (TESTS + 'fn after() {\n    unproven("a");\n}\n', True),
            ('#[cfg(test)]\nmod tests;\n\nfn f() {\n    unproven("a");\n}\n', True),
            (TESTS, False),
            ("#[cfg(test)]\nmod tests;\n", False),
            ("//! An unproven copy.\nf(); // Also unproven.\n", False),
            ("pub fn unproven(key: &str) {}\npub use deletion::unproven;\n", False),
        ]:
            with self.subTest(text):
                root = self.crate({"lib.rs": "pub mod a;\n", "a/mod.rs": "mod b;\n", "a/b.rs": text})
                self.assertEqual(len(list(layers.unproven_deletes(root))), is_refused)

    def test_modules_that_import_each_other_are_a_cycle(self) -> None:
        for text, is_cycle in [
            ("use crate::a::A;\n", True),
            ("use super::{a::A, c};\n", True),
            ("// crate::a\n", False),
        ]:
            with self.subTest(text):
                root = self.crate({"lib.rs": "mod a;\nmod b;\n", "a.rs": "use crate::b::B;\n", "b.rs": text})
                self.assertEqual(bool(layers.cycle(root)), is_cycle)


if __name__ == "__main__":
    unittest.main()
