//! `millrace completions`: shell completions and manual pages, generated from the command line's definition.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{ArgGroup, Args, Command};
use clap_complete::Shell;
use millrace_server::output;

/// Print a shell completion script, or write the manual pages
///
/// To enable completions in the current bash session, run `source <(millrace completions bash)`.
#[derive(Args)]
#[command(group(ArgGroup::new("output").required(true).args(["shell", "man"])))]
pub struct CompletionsArgs {
    /// Shell to print the script for
    shell: Option<Shell>,

    /// Write one manual page per command to this directory, which is created if needed
    #[arg(long, value_name = "DIR")]
    man: Option<PathBuf>,
}

pub fn run(args: CompletionsArgs, program: Command) -> anyhow::Result<()> {
    match (args.shell, args.man) {
        (Some(shell), _) => output::print(&script(shell, program)),
        (None, Some(dir)) => write_manual(program, &dir),
        (None, None) => unreachable!("clap requires one of the two"),
    }
}

fn script(shell: Shell, mut program: Command) -> String {
    let name = program.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, name, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

fn write_manual(program: Command, dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(program, dir))
        .with_context(|| format!("failed to write the manual pages to {dir:?}"))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser, ValueEnum};

    use super::*;
    use crate::Cli;

    #[test]
    fn every_shell_completes_nested_commands_and_settings() {
        for shell in Shell::value_variants() {
            let script = script(*shell, Cli::command());
            for word in ["revoke", "data-dir"] {
                assert!(script.contains(word), "{shell} lacks {word}");
            }
        }
    }

    #[test]
    fn the_manual_has_a_page_per_command() {
        let dir = tempfile::tempdir().unwrap();
        let pages = dir.path().join("man/man1");
        write_manual(Cli::command(), &pages).unwrap();
        for (page, text) in [
            ("millrace.1", r"millrace\-server(1)"),
            ("millrace-server.1", r"\-\-data\-dir"),
            ("millrace-token-issue.1", "SYNOPSIS"),
        ] {
            let written = std::fs::read_to_string(pages.join(page)).unwrap();
            assert!(written.contains(text), "{written}");
        }

        let error = write_manual(Cli::command(), &pages.join("millrace.1")).unwrap_err();
        assert!(error.to_string().contains("millrace.1"), "{error}");
    }

    #[test]
    fn exactly_one_output_is_required() {
        let parses = |line: &str| Cli::try_parse_from(line.split(' ')).is_ok();
        assert!(parses("millrace completions zsh"));
        assert!(parses("millrace completions --man pages"));
        assert!(!parses("millrace completions"));
        assert!(!parses("millrace completions zsh --man pages"));
    }
}
