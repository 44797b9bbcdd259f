//! Modules use only what stands before them: so each can be read, tested and changed with nothing but those in mind.
//!
//! Code that tests is free to use what it likes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Lowest first.
const RAFT: &[&str] = &[
    "pb",
    "version",
    "identity",
    "record",
    "refused",
    "error",
    "command",
    "knowledge",
    "types",
    "codec",
    "state",
    "apply",
    "store",
    "bucket",
    "query",
    "network",
    "group",
    "offline",
    "grpc",
];

#[test]
fn the_metadata_groups_modules_use_only_what_stands_before_them() {
    assert_eq!(upward(&root().join("src"), RAFT), BTreeSet::new());
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Uses of modules that stand behind the user, as `user -> used (file)`; and modules that have no place.
fn upward(src: &Path, order: &[&str]) -> BTreeSet<String> {
    let place = |module: &str| order.iter().position(|known| *known == module);
    let mut wrong = BTreeSet::new();
    for file in sources(src) {
        let path = file.strip_prefix(src).expect("it is in there");
        let module = path
            .iter()
            .next()
            .and_then(|first| first.to_str())
            .expect("a name");
        let module = module.trim_end_matches(".rs");
        if module == "lib" {
            continue;
        }
        let Some(own) = place(module) else {
            wrong.insert(format!("{module} has no place in the order"));
            continue;
        };
        let text = fs::read_to_string(&file).expect("a source");
        let behind = used(&text)
            .into_iter()
            .filter(|used| place(used).is_none_or(|place| place > own));
        wrong.extend(behind.map(|used| format!("{module} -> {used} ({})", path.display())));
    }
    wrong
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory of sources");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let is_test = |path: &Path| {
        let stem = path
            .file_stem()
            .and_then(|stem| stem.to_str())
            .unwrap_or_default();
        stem == "tests" || stem == "fixture"
    };
    let files = paths
        .filter(|path| !is_test(path))
        .map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    files.flatten().collect()
}

/// The crate's own modules that a source names, but for its tests.
fn used(text: &str) -> BTreeSet<String> {
    let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let paths = lines.flat_map(|line| line.split("crate::").skip(1));
    let name = |path: &str| {
        let is_part = |c: char| c.is_alphanumeric() || c == '_';
        path.chars().take_while(|c| is_part(*c)).collect()
    };
    paths.map(name).collect()
}

#[test]
fn a_use_is_seen_wherever_it_stands() {
    let text = "use crate::node::Node;\n// crate::frontend\nfn f() -> crate::admin::X { pub(crate) }\n\
                #[cfg(test)]\nmod tests { use crate::bench; }";
    assert_eq!(used(text), ["admin".to_owned(), "node".to_owned()].into());
}
