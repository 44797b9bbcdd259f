//! The places that `--bucket`, `--local-root`, their WAL counterparts and `--path` name.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use millrace_wal::zone::check_key;

use super::Variables;

/// Where `s2 lite` keeps its data. It has no `Debug`, because the variables hold secrets.
pub enum Location {
    /// `url` is `s3://BUCKET/PATH/`; `variables` configure its client.
    Bucket {
        url: String,
        variables: Variables,
    },
    Directory(PathBuf),
}

impl Location {
    pub fn bucket(flag: &str, name: &str, path: Option<&str>, variables: Variables) -> anyhow::Result<Self> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        ensure!(
            !name.is_empty() && name.bytes().all(is_valid),
            "invalid {flag} {name:?}: expected the name of a bucket, without s3:// or a path (use --path for \
             a prefix)"
        );
        let prefix: String = parts(path)?.iter().flat_map(|part| [*part, "/"]).collect();
        let url = format!("s3://{name}/{prefix}");
        Ok(Self::Bucket { url, variables })
    }

    pub fn directory(root: &Path, path: Option<&str>) -> anyhow::Result<Self> {
        let mut directory = root.to_owned();
        directory.extend(parts(path)?);
        Ok(Self::Directory(directory))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket { url, .. } => f.write_str(url),
            Self::Directory(directory) => write!(f, "{}", directory.display()),
        }
    }
}

/// The parts of `--path`. Like `s2 lite`, this ignores leading, trailing and repeated slashes. That program escapes
/// some other characters, so allowing only those of a store's keys also ensures that both mean the same place.
fn parts(path: Option<&str>) -> anyhow::Result<Vec<&str>> {
    let path = path.unwrap_or_default();
    let parts: Vec<_> = path.split('/').filter(|part| !part.is_empty()).collect();
    ensure!(
        parts.iter().all(|part| check_key(part).is_ok()),
        "unsupported --path {path:?}: each part must have at most 200 characters from A-Z, a-z, 0-9 and \
         `._=-`, and must not start with a dot. Choose another path; if `s2 lite` has data under this one, \
         bring it over with `millrace copy`"
    );
    Ok(parts)
}
