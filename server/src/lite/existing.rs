//! Finds data of `s2 lite`, which Millrace cannot read. Starting beside it unnoticed would show empty streams and give
//! out their sequence numbers again.

use std::path::Path;

use anyhow::{Context, bail};
use millrace_api::printable;
use millrace_server::shell::quoted;
use millrace_wal::{StoreEnvOptions, open_url};

use super::location::Location;
use super::{LiteArgs, Variables};
use crate::lite_layout::{SIGNS, in_directory, is_numbered};

/// Fails if a location holds such data, or cannot be read. Waits for a bucket that does not answer. Writes nothing.
pub async fn refuse(locations: &[Location], args: &LiteArgs, variables: &Variables) -> anyhow::Result<()> {
    for location in locations {
        for (directory, suffix) in SIGNS {
            let found = match location {
                Location::Bucket { url, variables } => in_bucket(url, variables, directory, suffix).await,
                Location::Directory(root) => in_directory(&root.join(directory), suffix).map_err(Into::into),
            };
            let found = found.with_context(|| {
                format!("failed to list {directory}/ in {location} to check for data of `s2 lite`")
            })?;
            if found {
                bail!(instructions(location, args, variables));
            }
        }
    }
    Ok(())
}

async fn in_bucket(url: &str, variables: &Variables, directory: &str, suffix: &str) -> anyhow::Result<bool> {
    let options = StoreEnvOptions {
        env: variables.clone(),
        ..StoreEnvOptions::default()
    };
    let store = open_url(url, &options)?;
    let prefix = format!("{directory}/");
    let is_sign = |key: &str| is_numbered(&key[prefix.len()..], suffix);
    Ok(store.at_startup(url).find(&prefix, is_sign).await?.is_some())
}

fn instructions(location: &Location, args: &LiteArgs, variables: &Variables) -> String {
    let location = printable::line(&location.to_string());
    let path = |path: &Path| path.to_string_lossy().into_owned();
    let store = flags([
        ("--bucket", args.bucket.clone()),
        ("--local-root", args.local_root.as_deref().map(path)),
        ("--path", args.path.clone()),
    ]);
    let wal = flags([
        ("--wal-bucket", args.wal_bucket.clone()),
        ("--wal-local-root", args.wal_local_root.as_deref().map(path)),
    ]);
    // The steps may run in this environment. An empty variable counts as unset.
    let unset: String = ["S2LITE_INIT_FILE", "MILLRACE_INIT_FILE"]
        .into_iter()
        .filter(|name| variables.contains_key(*name))
        .flat_map(|name| [name, "= "])
        .collect();
    format!(
        "\
{location} holds data of `s2 lite`, which Millrace cannot read. Nothing was changed.

To copy the data, within the same bucket or directory:

  1. Run `s2 lite` on a port that no client uses:
       s2 lite{store}{wal} --port 8081
  2. Run Millrace beside it, without an init file:
       {unset}millrace lite{store} --port 8082 --ignore-s2-lite-data
  3. Copy the streams, then verify and open them:
       millrace copy http://127.0.0.1:8081 http://127.0.0.1:8082
       millrace copy http://127.0.0.1:8081 http://127.0.0.1:8082 --finish
  4. Stop both. Repeat the command that printed this message, with --ignore-s2-lite-data or
     MILLRACE_IGNORE_S2_LITE_DATA=true.

To start without that data, do only step 4. Streams then begin again at sequence number 0, and old
streams of the same name cannot be copied later. See also docs/start/from-s2-lite.md."
    )
}

/// The flags that have a value, for a shell, each after a space.
fn flags<const N: usize>(flags: [(&str, Option<String>); N]) -> String {
    let given = flags
        .into_iter()
        .filter_map(|(name, value)| Some(format!(" {name} {}", quoted(&value?))));
    given.collect()
}
