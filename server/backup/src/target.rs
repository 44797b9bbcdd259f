//! Refuses a target that a backup would share with what it protects, or that would not keep it.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use millrace_server_base::env::Env;
use millrace_server_stores::redacted;
use millrace_wal::{Proof, ReadRange, StoreError};
use url::Url;

use super::BackupError;
use super::archive::{Archive, ArchiveError};
use super::temporary::Temporary;

const DIRECTORY_REMEDY: &str = "Use a bucket, or a permanent directory on the node's machine that the node's user \
    owns. The systemd unit allows /var/backups/millrace; for another directory outside /home and the temporary ones, \
    add ReadWritePaths=DIR under [Service] with `systemctl edit millrace`, and restart. In a container, mount a volume";

/// Where a node keeps its own data.
#[derive(Clone, Default)]
pub struct OwnPlaces {
    pub data_dir: Option<PathBuf>,
    /// URLs of the store and the replica stores.
    pub stores: Vec<String>,
}

type Resolve = fn(&Path) -> PathBuf;

/// A directory, or a prefix in a bucket.
struct Place {
    /// Scheme, bucket and endpoint; empty for a directory.
    root: Vec<String>,
    path: PathBuf,
}

impl OwnPlaces {
    /// Fails unless `target` is a URL that neither contains one of these places nor lies in one. Resolves symbolic links,
    /// so it blocks.
    pub fn check(&self, target: &str) -> Result<(), BackupError> {
        self.check_by(target, resolved)
    }

    /// A warning for each of these places that systemd deletes when the node stops. Blocks.
    ///
    /// # Errors
    /// If that is a store, but the data directory stays. A node that loses both may be meant to be temporary.
    pub fn check_permanent(&self) -> Result<Vec<String>, String> {
        self.check_permanent_by(Temporary::of_directory)
    }

    fn check_permanent_by(
        &self,
        kind_of: impl Fn(&Path) -> Option<Temporary>,
    ) -> Result<Vec<String>, String> {
        let is_deleted = |path: &PathBuf| {
            // Other paths are not opened, because their mounts may hang.
            (path.is_relative() || path.starts_with("/tmp") || path.starts_with("/var/tmp"))
                && kind_of(path) == Some(Temporary::PrivateTmp)
        };
        let loss = |path: &PathBuf| {
            format!(
                "all data in {} will be lost: it is in {}",
                path.display(),
                Temporary::PrivateTmp
            )
        };
        let stores = self.stores.iter().filter_map(|url| directory(url));
        let mut losses: Vec<_> = stores.filter(is_deleted).map(|path| loss(&path)).collect();
        match (&self.data_dir, losses.first()) {
            (Some(dir), _) if is_deleted(dir) => losses.push(loss(dir)),
            (Some(_), Some(loss)) => return Err(format!("{loss}; use a bucket or a permanent directory")),
            _ => {}
        }
        Ok(losses)
    }

    /// The same without a look at the file system, where the target's mount may hang.
    pub fn check_spelling(&self, target: &str) -> Result<(), BackupError> {
        self.check_by(target, Path::to_path_buf)
    }

    /// Completes [`check`](Self::check) for stores whose bucket and prefix overlap the target's, but whose URLs name the
    /// server differently. Variables, host names and proxies can lead both to the same one, so this writes an object to
    /// such a store and looks for it in `archive`, the opened target.
    pub async fn check_aliases(&self, target: &str, archive: &Archive, env: &Env) -> Result<(), BackupError> {
        for url in &self.stores {
            let Some(prefixes) = shared_prefix(url, target) else {
                continue;
            };
            let nonce = env.random_u128();
            let [own_key, target_key] = prefixes.map(|prefix| format!("{prefix}probe/{nonce:032x}"));
            let name = redacted(url);
            let (stores, url) = (env.stores.clone(), url.clone());
            let own = env.blocking.run(move || Ok(stores.open(&url))).await?;
            let written = async {
                let own = own?;
                let probe = Bytes::from_static(b"probe").into();
                own.retrying().create(&own_key, &probe).await.map(|_| own.clone())
            };
            let own = match written.await {
                Ok(own) => own,
                // A full store or a lost replica store must not prevent backups.
                Err(error) => {
                    tracing::warn!(store = name, %error, "failed to check that the backup target is outside the store");
                    continue;
                }
            };
            let found = archive.store.retrying().get(&target_key, ReadRange::Full).await;
            if let Err(error) = own.retrying().delete(&own_key, Proof::Temporary).await {
                tracing::warn!(store = name, key = own_key, %error, "failed to delete a probe");
            }
            if found.map_err(ArchiveError::Store)?.is_some() {
                return Err(BackupError::Target {
                    url: redacted(target),
                    why: format!(
                        "it overlaps the cell's own store {name}, because both URLs lead to the same server; choose a \
                         separate bucket or prefix"
                    ),
                });
            }
        }
        Ok(())
    }

    fn check_by(&self, target: &str, resolve: Resolve) -> Result<(), BackupError> {
        let refused = |why: String| BackupError::Target {
            url: redacted(target),
            why,
        };
        let Some(place) = Place::of_url(target, resolve) else {
            let why = "expected a URL such as file:///DIR or s3://BUCKET/PREFIX";
            return Err(refused(why.into()));
        };
        let data_dir = self.data_dir.iter().map(|path| {
            let name = format!("the data directory {}", path.display());
            (name, Place::of_directory(resolve(path)))
        });
        let stores = self.stores.iter().filter_map(|url| {
            let name = format!("the cell's own store {}", redacted(url));
            Some((name, Place::of_url(url, resolve)?))
        });
        match data_dir.chain(stores).find(|(_, own)| own.overlaps(&place)) {
            Some((name, _)) if place.root.is_empty() => Err(refused(format!(
                "it overlaps {name}; choose a separate directory"
            ))),
            Some((name, _)) => Err(refused(format!(
                "it overlaps {name}; choose a separate bucket or prefix, or add ?endpoint=URL if it is on another \
                 server"
            ))),
            None => Ok(()),
        }
    }
}

/// Refuses a directory that is certain to vanish, and returns a warning for one that may. Blocks.
pub(super) fn check_permanent(target: &str) -> Result<Option<String>, BackupError> {
    match directory(target).and_then(|path| Temporary::of_directory(&path)) {
        Some(kind @ Temporary::PrivateTmp) => Err(BackupError::Target {
            url: redacted(target),
            why: format!("it is in {kind}. {DIRECTORY_REMEDY}"),
        }),
        kind => Ok(kind
            .map(|kind| format!("the backup is in {kind}; copy it elsewhere, or use a bucket or a volume"))),
    }
}

/// The error for a target that cannot be opened or written.
pub(super) fn unusable(target: &str, error: &StoreError) -> BackupError {
    let why = match error {
        StoreError::Denied(_) if directory(target).is_some() => format!("{error}. {DIRECTORY_REMEDY}"),
        StoreError::Full(why) => {
            format!("the target is full: {why}. Free space there, or choose another target")
        }
        _ => error.to_string(),
    };
    let url = redacted(target);
    BackupError::Target { url, why }
}

/// The path of a `file:` URL.
pub(super) fn directory(url: &str) -> Option<PathBuf> {
    let url = Url::parse(url).ok().filter(|url| url.scheme() == "file")?;
    url.to_file_path().ok()
}

impl Place {
    fn of_url(text: &str, resolve: Resolve) -> Option<Self> {
        let url = Url::parse(text).ok()?;
        if url.scheme() == "file" {
            return Some(Self::of_directory(resolve(&url.to_file_path().ok()?)));
        }
        let mut root = vec![url.scheme().to_owned(), url.host_str().unwrap_or("").to_owned()];
        let servers = url.query_pairs();
        let servers = servers.filter(|(name, _)| matches!(&**name, "endpoint" | "account_name"));
        root.extend(servers.map(|(_, value)| value.trim_end_matches('/').to_owned()));
        let path = Path::new("/").join(url.path());
        Some(Self { root, path })
    }

    fn of_directory(path: PathBuf) -> Self {
        let root = Vec::new();
        Self { root, path }
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.root == other.root && (self.path.starts_with(&other.path) || other.path.starts_with(&self.path))
    }
}

/// The prefix that two URLs would share if their buckets were on one server, relative to each of them.
fn shared_prefix(first: &str, second: &str) -> Option<[String; 2]> {
    let (first, second) = (Url::parse(first).ok()?, Url::parse(second).ok()?);
    if first.host_str()? != second.host_str()? {
        return None;
    }
    let [first, second] = [first, second].map(|url| match url.path().trim_matches('/') {
        "" => String::new(),
        path => format!("{path}/"),
    });
    let longer = if first.len() > second.len() {
        &first
    } else {
        &second
    };
    Some([longer.strip_prefix(&first)?, longer.strip_prefix(&second)?].map(str::to_owned))
}

/// Without symbolic links. The directory need not exist.
fn resolved(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|ancestor| {
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(ancestor.canonicalize().ok()?.join(rest))
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather};

    use super::*;

    #[tokio::test]
    async fn the_store_is_recognized_under_another_name_of_its_server() {
        let env = Env::system();
        let server = DocumentedStore::start(Cloud::S3, Weather::FAIR).await;
        let other = DocumentedStore::start(Cloud::S3, Weather::FAIR).await;
        let own = OwnPlaces {
            data_dir: None,
            stores: vec![server.url("a/cell").replace("127.0.0.1", "localhost")],
        };
        for (target, overlaps) in [
            (server.url("a/cell/backups"), true),
            (server.url("a/cell/"), true),
            (server.url(""), true),
            (server.url("a/cell-backups"), false),
            (other.url("a/cell/backups"), false),
        ] {
            let archive = Archive::new(env.stores.open(&target).unwrap(), &env);
            let checked = own.check_aliases(&target, &archive, &env).await;
            let said = checked.err().map(|error| error.to_string().contains("overlaps"));
            assert_eq!(said, overlaps.then_some(true), "{target}");
            assert!(server.keys().is_empty() && other.keys().is_empty());
        }
    }

    #[test]
    fn a_target_that_cannot_be_opened_for_lack_of_space_is_called_full() {
        let said = unusable("file:///backups", &StoreError::Full("no space".into())).to_string();
        assert!(
            said.contains("target is full") && !said.contains("unavailable"),
            "{said}"
        );
    }

    #[test]
    fn a_prefix_must_be_apart_from_the_store() {
        let own = OwnPlaces {
            data_dir: None,
            stores: vec!["s3://bucket/cell?secret_access_key=HIDDEN".into()],
        };
        for inside in [
            "s3://bucket/cell",
            "s3://bucket/cell/",
            "s3://bucket/cell/b",
            "s3://bucket",
        ] {
            let target = format!("{inside}?region=x&secret_access_key=HIDDEN");
            let said = own.check(&target).unwrap_err().to_string();
            assert!(said.contains("own store s3://bucket/cell"), "{said}");
            assert!(!said.contains("HIDDEN"), "{said}");
        }
        for apart in [
            "s3://bucket/cell-backups",
            "s3://other/cell",
            "gs://bucket/cell",
            "s3://bucket/cell?endpoint=http://127.0.0.1:9",
        ] {
            own.check(apart).unwrap();
        }
    }

    #[test]
    fn a_directory_must_be_apart_from_the_data_directory_by_any_name() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("data");
        std::fs::create_dir(&data_dir).unwrap();
        std::os::unix::fs::symlink(&data_dir, dir.path().join("link")).unwrap();
        let own = OwnPlaces {
            data_dir: Some(data_dir),
            stores: Vec::new(),
        };
        let url = |below: &str| format!("file://{}/{below}", dir.path().display());
        for inside in [
            "",
            "data",
            "data/new/backups",
            "link/backups",
            "new/../data/backups",
        ] {
            let said = own.check(&url(inside)).unwrap_err().to_string();
            assert!(said.contains("the data directory"), "{inside}: {said}");
        }
        own.check(&url("data-backups")).unwrap();
    }

    #[test]
    fn a_path_is_not_a_target() {
        for bad in ["/backups", "backups", "file://relative/backups", ""] {
            let said = OwnPlaces::default().check(bad).unwrap_err().to_string();
            assert!(said.contains("file:///DIR"), "{said}");
        }
    }

    #[test]
    fn a_store_in_a_private_tmp_is_refused_unless_the_whole_node_is_temporary() {
        let check = |data_dir: Option<&str>, store: &str| {
            let own = OwnPlaces {
                data_dir: data_dir.map(PathBuf::from),
                stores: vec!["s3://bucket".into(), format!("file://{store}")],
            };
            let checked = own.check_permanent_by(|path| {
                assert!(!path.starts_with("/mnt"), "a mount that may hang is opened");
                path.starts_with("/var/tmp").then_some(Temporary::PrivateTmp)
            });
            checked.map(|warnings| warnings.len())
        };
        let refusal = check(Some("/mnt/data"), "/var/tmp/store").unwrap_err();
        assert!(refusal.contains("/var/tmp/store will be lost"), "{refusal}");
        assert_eq!(check(Some("/var/tmp/data"), "/var/tmp/store"), Ok(2));
        assert_eq!(check(Some("/var/tmp/data"), "/mnt/store"), Ok(1));
        assert_eq!(check(None, "/var/tmp/store"), Ok(1));
        assert_eq!(check(Some("/mnt/data"), "/tmp/store"), Ok(0));
    }
}
