//! Corrects what `clap` suggests for an unknown option or command, which it chooses by spelling alone.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Never suggested, because they delete or overwrite data, now or later, or turn off a safeguard.
const DANGEROUS: &[&str] = &[
    "--abandon",
    "--accept-data-loss",
    "--accept-live-majority",
    "--accept-loss",
    "--audit-retention",
    "--backup-keep",
    "--before",
    "--cascade",
    "--cluster-plain",
    "--commands",
    "--delete-on-empty",
    "--ephemeral",
    "--expires-at",
    "--finalize-after",
    "--finish",
    "--force",
    "--from-start",
    "--from-insecure",
    "--ignore-s2-lite-data",
    "--insecure",
    "--keep",
    "--plain",
    "--recopy",
    "--recursive",
    "--renumber",
    "--repair",
    "--retention",
    "--skip-damaged",
    "--target-full",
    "--to-end",
    "--to-insecure",
    "--ttl",
    "--yes",
    "close",
    "delete",
    "finalize",
    "leave",
    "promote",
    "prune",
    "recover",
    "remove",
    "repair",
    "replace",
    "restore",
    "retire",
    "revoke",
    "sweep",
    "trim",
    "upgrade",
];

/// Our way to do what an option of `journalctl`, `docker logs`, `tail` or a sibling command does.
fn equivalent(command: &str, typed: &str) -> Option<&'static str> {
    Some(match (command, typed) {
        ("read", "-n" | "--lines" | "--tail" | "-e" | "--pager-end" | "--limit" | "--head") => {
            "use --last N for the last N records, or --count N for the first N"
        }
        ("read", "-S" | "--since" | "--start" | "--after") => "use --from, as in --from 1h",
        ("read", "-U" | "--to" | "--end" | "--before") => "use --until, as in --until 10m",
        ("read", "-c" | "--cursor" | "--after-cursor") => {
            "use --from with a sequence number, which --json shows"
        }
        ("read", "-b" | "--boot") => "use --from with a time, as in --from 1h",
        ("read", "-F" | "-w" | "--watch") => "use --follow",
        ("read", "-t" | "--timestamps" | "--details" | "--show-cursor" | "--utc") => {
            "use --json, which adds each record's timestamp, sequence number and headers"
        }
        ("read", "-u" | "--unit" | "--user-unit" | "--identifier") => {
            "name the stream as BASIN/STREAM, or several as BASIN/PREFIX with --prefix"
        }
        ("read", "-r" | "--reverse") => {
            "records are printed oldest first; use --last N, and pipe them to `tac`"
        }
        ("read", "-g" | "--grep" | "-p" | "--priority") => {
            "pipe the records to `grep`, or with --json to `jq`"
        }
        ("read", "-a" | "--all" | "-l" | "--full" | "-q" | "--quiet" | "--no-pager" | "--no-tail") => {
            "leave it out: by default, all records are printed in full, without a pager"
        }
        ("read", "-o" | "--output" | "--format") => "use --json or --raw; the default is one body per line",
        ("list" | "show", "-o" | "--output" | "--format") => "use --json",
        ("list", "--prefix") => "write the prefix after the basin, as in `millrace list my-basin/logs/`",
        ("read", _)
            if typed
                .strip_prefix('-')
                .is_some_and(|it| it.starts_with(|it: char| it.is_ascii_digit())) =>
        {
            "use --last N for the last N records; a time needs no sign, so --from 1h is an hour ago"
        }
        ("read", _) if !typed.starts_with('-') => {
            "give one name: BASIN/STREAM, or BASIN/PREFIX with --prefix, which takes no value"
        }
        ("copy", "-n" | "--dry-run") => "use --status, which changes nothing",
        _ => return None,
    })
}

/// `arguments` begin with the program's name.
pub fn corrected(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let command = arguments.get(1).and_then(|it| it.to_str()).unwrap_or_default();
    let tip = match error.kind() {
        ErrorKind::UnknownArgument => equivalent(command, &text(ContextKind::InvalidArg)),
        ErrorKind::InvalidSubcommand => ["logs", "log", "tail", "cat", "follow"]
            .contains(&command)
            .then_some("use `millrace read`, with --last N or --follow"),
        _ => return error,
    };
    let kinds = [
        ContextKind::SuggestedArg,
        ContextKind::SuggestedSubcommand,
        ContextKind::Suggested,
    ];
    let suggested = kinds.map(text).join(" ");
    let is_dangerous = suggested
        .split([' ', ',', '\''])
        .any(|word| DANGEROUS.contains(&word));
    if tip.is_some() || is_dangerous {
        // The usage line repeats a suggested option.
        for kind in kinds.into_iter().chain([ContextKind::Usage]) {
            error.remove(kind);
        }
    }
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    fn refusal(line: &str) -> String {
        let arguments: Vec<_> = format!("millrace {line}")
            .split(' ')
            .map(OsString::from)
            .collect();
        crate::parse(&arguments).err().expect(line).to_string()
    }

    #[test]
    fn options_of_other_log_readers_lead_to_ours() {
        for (typed, ours) in [
            ("-n 5", "--last"),
            ("-fn5", "--last"),
            ("--tail=5", "--last"),
            ("--since 1h", "--from"),
            ("--from -1h", "no sign"),
            ("-U 1h", "--until"),
            ("-t", "--json"),
            ("-o cat", "--raw"),
            ("-u web", "BASIN/STREAM"),
            ("-r", "tac"),
            ("--prefix logs/", "takes no value"),
            ("--folow", "--follow"),
        ] {
            let said = refusal(&format!("read my-basin/s {typed}"));
            assert!(
                said.split_once("tip:").is_some_and(|(_, tip)| tip.contains(ours)),
                "{said}"
            );
        }
        assert!(refusal("logs").contains("millrace read"));
    }

    #[test]
    fn nothing_dangerous_is_suggested() {
        for (line, dangerous) in [
            ("update my-basin/s --format json", "--force"),
            ("delete my-basin --reverse", "--recursive"),
            ("create my-basin/s --tail 1", "--ttl"),
            ("copy a b --retry", "--recopy"),
            ("storage verify --report", "--repair"),
            ("token --case revoke", "--cascade"),
            ("clone", "close"),
            ("token invoke", "revoke"),
        ] {
            let said = refusal(line);
            assert!(!said.contains(dangerous), "{said}");
        }
    }

    #[test]
    fn every_dangerous_word_exists() {
        let (mut commands, mut words) = (vec![Cli::command()], Vec::new());
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            words.push(command.get_name().to_owned());
            words.extend(
                command
                    .get_arguments()
                    .filter_map(|it| Some(format!("--{}", it.get_long()?))),
            );
        }
        let missing: Vec<_> = DANGEROUS
            .iter()
            .filter(|it| !words.contains(&it.to_string()))
            .collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
