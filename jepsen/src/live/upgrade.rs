//! An upgrade of a running cluster and the way back, node by node, as `docs/operate/upgrade.md` tells operators to do it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::admin::{self, Said, ask};
use super::cluster::Cluster;
use super::programs::Release;
use super::zones;
use crate::history::record_hash;

const ASKED_WITHIN: Duration = Duration::from_secs(60);
/// A stop lets clients finish first.
const STOPS_WITHIN: Duration = Duration::from_secs(30);
/// From a start until the cluster is as it should be.
const HEALS_WITHIN: Duration = Duration::from_secs(60);

/// Drains a node, and starts it again with this release. Returns when the cluster is healthy and all replicas agree.
///
/// # Errors
/// What went wrong on the way; the node may be down then.
pub async fn restart_as(cluster: &mut Cluster, node: usize, release: Release) -> anyhow::Result<()> {
    done(cluster, &["drain", &(node + 1).to_string()]).await?;
    cluster.stop(node, STOPS_WITHIN).await?;
    cluster.start_as(node, release)?;
    settles(cluster, node).await
}

async fn settles(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    cluster.serves(node, HEALS_WITHIN).await?;
    admin::sound(cluster, HEALS_WITHIN).await?;
    zones::whole(cluster, HEALS_WITHIN).await
}

async fn done(cluster: &Cluster, command: &[&str]) -> anyhow::Result<Value> {
    match ask(cluster, command, ASKED_WITHIN).await? {
        Said::Done(said) => Ok(said),
        Said::NotKnown => bail!("the program has no command for it: {}", command.join(" ")),
    }
}

/// The current cluster version.
///
/// # Errors
/// The cluster does not report it.
pub async fn version(cluster: &Cluster) -> anyhow::Result<u64> {
    let said = done(cluster, &["upgrade"]).await?;
    said["version"]
        .as_u64()
        .with_context(|| format!("no version in {said}"))
}

/// Finalises the upgrade: the version that the cluster is at from now on, on every node.
///
/// # Errors
/// It is refused, or not everybody has it.
pub async fn finalize(cluster: &mut Cluster) -> anyhow::Result<u64> {
    let version = done(cluster, &["upgrade", "finalize"]).await?["version"].as_u64();
    cluster.programs.finalized();
    // Replicas compare themselves at an entry behind it.
    admin::sound(cluster, HEALS_WITHIN).await?;
    let said = done(cluster, &["upgrade"]).await?;
    ensure!(
        said["finalized"] == true && said["version"].as_u64() == version,
        "the upgrade is not finalised: {said}"
    );
    version.context("the cluster does not say its version")
}

/// Has the earlier release try the directory of a node, which is at this version: it has to end, to name the format,
/// and to leave every file alone. Then the node runs the later release again.
///
/// # Errors
/// It did something else.
pub async fn refuses_earlier(cluster: &mut Cluster, node: usize, version: u64) -> anyhow::Result<()> {
    cluster.stop(node, STOPS_WITHIN).await?;
    let (dir, log) = (cluster.data_dir(node), cluster.log(node));
    let before = contents(&dir)?;
    let logged = fs::read(&log)?.len();
    cluster.start_as(node, Release::Earlier)?;
    let status = cluster.ends(node, HEALS_WITHIN).await?;
    let said = fs::read(&log)?;
    let said = String::from_utf8_lossy(&said[logged..]);
    let reason = format!("has format {version}");
    ensure!(
        !status.success() && said.contains(&reason),
        "the earlier release ended with {status}, and did not say that the directory {reason}: {said}"
    );
    if let Some(path) = difference(&before, &contents(&dir)?) {
        bail!("the earlier release refused {}, and changed it", path.display());
    }
    cluster.start_as(node, Release::Later)?;
    settles(cluster, node).await
}

/// Every path below a directory, with the hash of what is in it if it is a file.
type Contents = BTreeMap<PathBuf, Option<u64>>;

fn contents(dir: &Path) -> anyhow::Result<Contents> {
    let mut found = Contents::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
            let path = entry?.path();
            let hash = if path.is_dir() {
                dirs.push(path.clone());
                None
            } else if path.is_file() {
                Some(record_hash(&fs::read(&path)?))
            } else {
                None
            };
            found.insert(path, hash);
        }
    }
    Ok(found)
}

/// A path that is not the same in both.
fn difference<'a>(before: &'a Contents, after: &'a Contents) -> Option<&'a Path> {
    let mut paths = before.keys().chain(after.keys());
    paths
        .find(|path| before.get(*path) != after.get(*path))
        .map(PathBuf::as_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_the_same_only_if_every_file_is() {
        let dir = tempfile::tempdir().unwrap();
        let (inner, file) = (dir.path().join("a"), dir.path().join("a/b"));
        fs::create_dir(&inner).unwrap();
        fs::write(&file, "text").unwrap();
        let before = contents(dir.path()).unwrap();
        let changed = |change: &dyn Fn()| {
            change();
            let after = contents(dir.path()).unwrap();
            difference(&before, &after).map(Path::to_owned)
        };
        assert_eq!(changed(&|| fs::write(&file, "text").unwrap()), None);
        assert_eq!(changed(&|| fs::write(&file, "next").unwrap()), Some(file.clone()));
        fs::write(&file, "text").unwrap();
        let other = dir.path().join("c");
        assert_eq!(changed(&|| fs::create_dir(&other).unwrap()), Some(other.clone()));
        fs::remove_dir(&other).unwrap();
        assert_eq!(changed(&|| fs::remove_file(&file).unwrap()), Some(file.clone()));
    }
}
