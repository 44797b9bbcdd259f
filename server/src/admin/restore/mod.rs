//! `millrace restore`: makes a new cluster from a backup.

mod stream;

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Arg, Args, ValueEnum};
use millrace_api::json::Rfc3339;
use millrace_api::name::BasinName;
use millrace_server_backup::BackupError;
use millrace_server_base::env::Env;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::restore::{Gap, Request, Restored, Scope, Step, Tokens, restore};
use millrace_server_stores::redacted;
use serde_json::json;

pub use self::stream::run as run_for_stream;
use super::backup::args::{At, Target};
use super::backup::console::{Console, Scratch, count, size, until_interrupted};
use super::backup::{choose, open};

/// Restore a backup as a new cluster, or one stream of it into a running cluster
///
/// Takes the settings of the new node like `millrace server`: from --config, flags and MILLRACE_* variables. Its
/// stores and data directory must be empty. The backup is verified before anything is written. Afterwards, start
/// `millrace server` with the same settings; a cluster begins with this node as its only member.
///
/// No node starts on an interrupted restore; run the same command again to continue it. Keeps a temporary copy of
/// the metadata under TMPDIR, or in the data directory if that is not writable.
#[derive(Args)]
#[command(mut_args(hide_setting))]
pub struct RestoreArgs {
    #[command(flatten)]
    pub target: Target,
    /// Restore the backup with this ID, or the newest that began at or before this time, such as
    /// 1h (ago) or '2026-01-31 12:00Z' [default: the newest]
    #[arg(long, value_name = "TIME|ID", value_parser = At::parse)]
    pub at: Option<At>,
    /// Restore only this basin, without access tokens and usage
    #[arg(long, value_name = "NAME", value_parser = basin_name)]
    pub basin: Option<BasinName>,

    /// What to do with the backup's access tokens; required if it has any, except with --basin or --stream
    ///
    /// A backup cannot know which tokens were revoked after it. `revoke` revokes all of them, including the root token,
    /// with their read links. `keep` makes them valid as they were at the time of the backup.
    #[arg(
        long,
        value_name = "keep|revoke",
        hide_possible_values = true,
        conflicts_with = "basin"
    )]
    tokens: Option<TokensArg>,

    /// Leave out damaged and missing objects, and list the records that then cannot be read; not with --stream
    #[arg(long)]
    pub skip_damaged: bool,

    #[command(flatten)]
    pub one_stream: stream::StreamArgs,
    /// TOML config file of the new node
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub settings: Settings,
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum TokensArg {
    Keep,
    Revoke,
}

impl From<TokensArg> for Tokens {
    fn from(tokens: TokensArg) -> Self {
        match tokens {
            TokensArg::Keep => Self::Keep,
            TokensArg::Revoke => Self::Revoke,
        }
    }
}

/// The settings are listed by `millrace server --help`. Each has a heading.
fn hide_setting(arg: Arg) -> Arg {
    let is_place = matches!(arg.get_long(), Some("data-dir" | "store"));
    let is_hidden = arg.get_help_heading().is_some() && !is_place;
    arg.hide(is_hidden)
}

fn basin_name(text: &str) -> Result<BasinName, String> {
    BasinName::new(text).map_err(|error| error.to_string())
}

/// `config` is what the arguments say of the new node.
///
/// # Errors
///
/// If nothing was restored. The text is for the operator.
pub async fn run(args: &RestoreArgs, config: &NodeConfig, env: Env) -> anyhow::Result<()> {
    until_interrupted(
        run_to_end(args, config, &env),
        "run the same command again to continue",
    )
    .await
}

async fn run_to_end(args: &RestoreArgs, config: &NodeConfig, env: &Env) -> anyhow::Result<()> {
    let (from, console) = (redacted(&args.target.from), Console::new(args.target.json));
    let archive = open(&args.target.from, env).with_context(|| from.clone())?;
    let own = config.own_places();
    let apart = async {
        own.check(&args.target.from)?;
        own.check_aliases(&args.target.from, &archive, env).await
    };
    match apart.await {
        Err(BackupError::Target { why, .. }) => bail!("cannot restore from {from}: {why}"),
        checked => checked.with_context(|| from.clone())?,
    }
    let manifest = choose(&archive, args.at, &console, env)
        .await
        .with_context(|| from.clone())?;
    let scratch = Scratch::new(config.data_dir.as_deref(), env)?;

    let request = Request {
        archive: &archive,
        manifest: &manifest,
        scope: Scope {
            basin: args.basin.as_ref(),
            skips_damaged: args.skip_damaged,
            tokens: args.tokens.map(Into::into),
            ..Scope::default()
        },
        scratch: Some(scratch.path()),
        report: &|step| show(&console, step),
    };
    let restored = restore(config, env, request).await?;
    let mut warnings = warnings(config, &restored, &from);
    if !restored.gaps.is_empty()
        && let Err(error) = archive.ensure_not_pruned(manifest.id).await
    {
        warnings.push(format!("the missing records may not be due to damage: {error}"));
    }
    for warning in &warnings {
        console.note(&format!("warning: {warning}"));
    }
    let gaps = restored.gaps.iter().map(|Gap { stream, records }| json!({"basin": stream.basin, "stream": stream.stream, "first": records.start, "end": records.end}));
    let awaited: Vec<u64> = restored.awaited_disks.iter().map(|node| node.0).collect();
    let basin = args.basin.as_ref().map(ToString::to_string);
    let text = format!(
        "restored {}backup {} as a new cluster: {} ({})\n{}",
        basin
            .as_ref()
            .map(|basin| format!("basin {basin} of "))
            .unwrap_or_default(),
        manifest.id,
        count(restored.objects, "object"),
        size(restored.bytes),
        next_steps(config, &restored)
    );
    let object = json!({
        "id": manifest.id.to_string(), "began_at": Rfc3339(manifest.began_ms), "basin": basin,
        "cell": format!("{:032x}", restored.cell), "objects": restored.objects, "object_bytes": restored.bytes,
        "awaited_disks": awaited, "expired_streams": restored.expired_streams,
        "gaps": gaps.collect::<Vec<_>>(), "warnings": warnings,
    });
    console.print(&object, &text)
}

fn show(console: &Console, step: Step) {
    match step {
        Step::Verifying(event) => console.verifying(&event),
        Step::Copying { bytes, total } => {
            console.progress(&format!("copied {} of {}", size(bytes), size(total)));
        }
        Step::WritingMetadata => console.progress("writing the metadata"),
    }
}

/// How the new cluster differs from the original.
fn warnings(config: &NodeConfig, restored: &Restored, from: &str) -> Vec<String> {
    let mut warnings = vec![
        "everything after the backup is undone: deleted streams return, and sequence numbers are used again"
            .to_owned(),
    ];
    if restored.tokens == Some(Tokens::Keep) {
        warnings.push(
            "tokens that were revoked or replaced after the backup work again; revoke them again".into(),
        );
    }
    for setting in &restored.unprotected {
        warnings.push(format!(
            "the original cluster ran with `{setting}`, and the new one does not; set it before the start"
        ));
    }
    if restored.is_detached {
        warnings.push(
            "the new cluster is detached from its account, and serves only its own basins. To replace a \
             member, stop the original and join again; to replace the home, promote a member"
                .into(),
        );
    }
    match &config.backup {
        None => warnings.push("the new cluster takes no scheduled backups; set backup to a new directory or prefix".into()),
        Some(schedule) if redacted(&schedule.url) == from => warnings.push(
            "the backup setting names the target that was restored. The new cluster cannot write there; set another \
             directory or prefix"
                .into(),
        ),
        Some(_) => {}
    }
    if restored.expired_streams > 0 {
        warnings.push(format!(
            "retention will delete old records of {} soon after the start. To keep them, start every node with \
             --housekeeping-interval 24h, raise the streams' retention, and restart without that setting",
            count(restored.expired_streams, "stream")
        ));
    }
    for Gap { stream, records } in &restored.gaps {
        let (first, last, end) = (records.start, records.end - 1, records.end);
        warnings.push(format!(
            "{stream} lacks records {first} to {last}; reads of them, and backups, fail until it is trimmed to {end} \
             or deleted and housekeeping has run (housekeeping-interval)"
        ));
    }
    warnings
}

fn next_steps(config: &NodeConfig, restored: &Restored) -> String {
    let mut text = "start the node with the same settings\n".to_owned();
    if restored.tokens == Some(Tokens::Revoke) {
        text += "all access tokens are revoked, including the root token: start with auth = tokens and a new secret in \
                 root-token or root-token-file, or run `millrace token issue admin` beside the running node\n";
    }
    if config.cluster.is_some() {
        text += "then start the other nodes with empty data directories, and add each with `millrace cluster add \
                 NODE HOST:PORT --promote`; until then, this node has the only copy of the metadata\n";
    }
    if config.store.is_none() && !restored.awaited_disks.is_empty() {
        let disks: Vec<String> = restored
            .awaited_disks
            .iter()
            .map(|node| format!("disk://{node}"))
            .collect();
        text += &format!(
            "streams are served once the cluster has reached {}; `millrace storage verify` passes when every store \
             has its copy\n",
            disks.join(" and ")
        );
    }
    text
}
