//! Refuses a target that a backup would share with what it protects.

use std::path::{Path, PathBuf};

use url::Url;

use super::BackupError;
use crate::zones::redacted;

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

    /// The same without a look at the file system, where the target's mount may hang.
    pub fn check_spelling(&self, target: &str) -> Result<(), BackupError> {
        self.check_by(target, Path::to_path_buf)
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
    use super::*;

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
}
