//! The defaults that the help states are those of the code: setting one explicitly changes nothing.

use clap::{Args, Command, FromArgMatches};

use super::{LOG_DEFAULT, NodeConfig, Settings};

const LOCAL: &str =
    "--backup=file:///backups --otlp=http://localhost:1 --express=file:///1,file:///2,file:///3";
const BUCKET: &str = "--store=s3://bucket --express=s3://one,s3://two,s3://three";
const CLUSTER: &str = "--node-id=1 --cluster-addr=127.0.0.1:1 --cluster-plain --store=file:///store";

/// Defaults that depend on other settings: each value in the help, in order, applies with these flags.
const DEPENDENT: [(&str, &[&str]); 6] = [
    ("cache-bytes", &[LOCAL, BUCKET]),
    ("chunk-bytes", &[BUCKET, LOCAL]),
    ("chunk-cache-bytes", &[LOCAL]),
    ("express-linger", &[BUCKET, LOCAL]),
    ("inflight-chunks", &[BUCKET, LOCAL, CLUSTER]),
    ("linger", &[LOCAL, BUCKET]),
];

/// Defaults that are a rule, and no value that the setting could have.
const RULES: &str = "audit-retention auth backup-verify-every channels-max cluster-advertise cors-origins disk-reserve \
                     express-near forward-addr forward-advertise lease-ttl location-ca memory otlp root-token-file store";

fn command() -> Command {
    Settings::augment_args(Command::new("server").no_binary_name(true)).mut_args(|arg| arg.env(None))
}

/// The values that a node runs with, without any record of which ones were set.
fn effect(flags: &str) -> Option<String> {
    let matches = command().try_get_matches_from(flags.split_whitespace()).ok()?;
    let settings = Settings::from_arg_matches(&matches).ok()?;
    let log = settings.log.as_deref().unwrap_or(LOG_DEFAULT);
    let mut all = format!("{log} {:?}", settings.log_format.unwrap_or_default());
    let it = NodeConfig::resolve(settings).ok()?;
    let backup = it.backup.as_ref().map(|backup| (backup.every, backup.keep));
    all += &format!(
        "{it:?} {backup:?} {:?} {}",
        it.erasure().within,
        it.read_links.unwrap_or(true)
    );
    macro_rules! add {
        ($($field:ident)*) => { $(all += &format!(" {:?}", it.$field);)* };
    }
    add!(auth_grace location locations console durable connections channels inflight_chunks chunk_bytes linger);
    add!(strict_linger backup_rate appends recent_bytes read_ahead_bytes footer_cache_bytes chunk_cache_bytes flush);
    add!(cache_bytes trims tasks housekeeping_interval chain_rows sweep_interval idle_timeout deletion_grace);
    add!(finalize_after stop_timeout);
    Some(all)
}

/// Another value of the same kind, for a number with an optional unit.
fn nearby(value: &str) -> Option<String> {
    let digits = value.trim_end_matches(char::is_alphabetic);
    let number = digits.parse::<f64>().ok()?;
    Some(match number {
        0.0 => "1MiB".into(),
        _ => format!("{}{}", number * 2.0, &value[digits.len()..]),
    })
}

fn check(name: &str, value: &str, contexts: &[&str]) {
    let with = |flags, value| effect(&format!("{flags} --{name}={value}"));
    let mut is_observed = false;
    let other = nearby(value);
    for flags in contexts {
        let unset = effect(flags).expect("valid flags");
        assert_eq!(
            with(flags, value).as_ref(),
            Some(&unset),
            "{name} is not {value} with {flags}"
        );
        let changed = other.as_deref().and_then(|other| with(flags, other));
        is_observed |= changed.is_some_and(|changed| changed != unset);
    }
    assert!(is_observed || other.is_none(), "`effect` does not show {name}");
}

#[test]
fn every_default_in_the_help_is_the_one_that_applies() {
    for arg in command().get_arguments() {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let (Some(name), Some((_, stated))) = (arg.get_long(), help.split_once("[default: ")) else {
            continue;
        };
        let words = stated
            .split(' ')
            .map(|word| word.trim_end_matches([',', ';', ']']));
        if let Some((_, contexts)) = DEPENDENT.iter().find(|(dependent, _)| *dependent == name) {
            let mut values = words.filter(|word| nearby(word).is_some());
            for flags in *contexts {
                check(name, values.next().expect("a value for each context"), &[flags]);
            }
        } else if !RULES.split_whitespace().any(|rule| rule == name) {
            check(
                name,
                words.clone().next().expect("a value"),
                &[LOCAL, BUCKET, CLUSTER],
            );
        }
    }
}
