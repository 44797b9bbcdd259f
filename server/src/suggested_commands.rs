//! Tests that the commands which messages tell the user to run exist and have their required arguments.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser;
use clap::error::ErrorKind;

use crate::Cli;

fn sources(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| !path.ends_with("tests") && !path.ends_with("node_modules"))
        .flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] })
        .filter(|path| path.extension().is_some_and(|it| it == "rs"))
        .collect()
}

/// The arguments of each suggested command, outside comments and tests.
fn suggestions(source: &str) -> Vec<String> {
    let lines = source
        .lines()
        .map(str::trim)
        .take_while(|line| *line != "mod tests {");
    let code: String = lines
        .filter(|line| !line.starts_with("//"))
        .map(|line| line.trim_end_matches('\\'))
        .collect();
    let verbs = [
        "run",
        "Run",
        "see",
        "See",
        "check",
        "Check",
        "each with",
        "it with",
    ]
    .into_iter();
    let rests = verbs.flat_map(|verb| {
        code.split(&format!("{verb} `millrace "))
            .skip(1)
            .collect::<Vec<_>>()
    });
    rests
        .filter_map(|rest| rest.split_once('`'))
        .filter(|(_, after)| !after.starts_with(" again"))
        .map(|(command, _)| command.to_owned())
        .collect()
}

fn example(word: &str) -> &str {
    match word {
        "HOST:PORT" => "a.example:9080",
        "DURATION" => "30d",
        "BASIN" => "my-basin",
        "BASIN/QUEUE" => "my-basin/jobs",
        "NODE" | "ZONE" => "1",
        _ if word.starts_with('{') => "12345678",
        _ => word,
    }
}

#[test]
fn suggested_commands_are_valid() {
    let server = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut count, mut invalid) = (0, Vec::new());
    for path in [sources(server), sources(&server.join("../raft"))].concat() {
        for command in suggestions(&fs::read_to_string(&path).unwrap()) {
            count += 1;
            let words = ["millrace"].into_iter().chain(command.split(' ').map(example));
            if Cli::try_parse_from(words).is_err_and(|error| error.kind() != ErrorKind::DisplayHelp) {
                invalid.push(format!("{}: {command}", path.display()));
            }
        }
    }
    assert!(count > 30, "only {count} commands were found");
    assert!(invalid.is_empty(), "{invalid:#?}");
}
