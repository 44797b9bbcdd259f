//! The token of the operator, from which all others come.
//!
//! It is in a file: one that the operator names, or else one that the first node of a cell makes. A secret that was
//! revoked stays so, whatever files say.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use millrace_api::access::Scope;
use millrace_api::name::AccessTokenId;
use millrace_raft::command::InstallRootToken;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_raft::query::AccessTokenRecord;

use super::Secret;
use crate::env::Env;
use crate::patience::retry;
use crate::text_file;

const ID: &str = "root";

#[derive(Debug, thiserror::Error)]
pub enum RootTokenError {
    #[error("root token {path}: {why}")]
    File { path: PathBuf, why: String },
    #[error("root token: {0}")]
    Meta(#[from] MetaError),
}

impl RootTokenError {
    fn file(path: &Path, why: impl ToString) -> Self {
        Self::File {
            path: path.to_owned(),
            why: why.to_string(),
        }
    }
}

/// The secret in a file.
pub fn read(path: &Path) -> Result<Secret, RootTokenError> {
    let text = text_file::read(path).map_err(|error| RootTokenError::file(path, error))?;
    Secret::given(&text).map_err(|why| RootTokenError::file(path, why))
}

/// Has the secret in the operator's file be that of the root token.
pub async fn take(meta: &Meta, path: &Path) -> Result<(), RootTokenError> {
    let secret = read(path)?;
    if retry(|| install(meta, &secret, false)).await? {
        tracing::info!(file = %path.display(), "using the root token from this file");
    } else {
        tracing::warn!(
            file = %path.display(),
            "the root token in this file was revoked or replaced and is invalid; write a new token to the file"
        );
    }
    Ok(())
}

/// Makes the first token of a cell that never had one, and writes it to `path`.
pub async fn make(meta: &Meta, env: &Env, path: &Path) -> Result<(), RootTokenError> {
    retry(|| meta.linearize()).await?;
    let has_had_one = meta.state().at_once(|state| state.has_had_root_token());
    if has_had_one.map_err(MetaError::from)? {
        return Ok(());
    }
    // A start that ended between the two steps has left one.
    let secret = if path.exists() {
        read(path)?
    } else {
        let secret = Secret::random(env);
        write(path, &secret).map_err(|error| RootTokenError::file(path, error))?;
        secret
    };
    if retry(|| install(meta, &secret, true)).await? {
        tracing::info!(file = %path.display(), "wrote the initial root access token");
        return Ok(());
    }
    // Another node has made it.
    fs::remove_file(path).map_err(|error| RootTokenError::file(path, error))
}

/// Returns whether the secret is valid now.
async fn install(meta: &Meta, secret: &Secret, first: bool) -> Result<bool, MetaError> {
    let token = AccessTokenRecord {
        id: AccessTokenId::new(ID).expect("it is short"),
        secret_hash: secret.hash(),
        scope: Scope::all(),
        auto_prefix: false,
        stream_prefix: String::new(),
        expires_at: None,
    };
    meta.propose(InstallRootToken { token, first }).await?;
    Ok(meta.state().access_token_like(&secret.hash())?.is_some())
}

/// For the owner's eyes alone, and whole or not at all.
fn write(path: &Path, secret: &Secret) -> io::Result<()> {
    let begun = path.with_extension("new");
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&begun)?;
    writeln!(file, "{}", secret.reveal())?;
    file.sync_all()?;
    fs::rename(&begun, path)?;
    match path.parent() {
        Some(dir) => File::open(dir)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use millrace_api::id::NodeId;
    use millrace_raft::command::{RevokeToken, SetVersion};
    use millrace_raft::group::MetaOptions;
    use millrace_raft::version::VERSION_MAX;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_first_token_is_in_a_file_and_does_not_come_back_when_it_was_revoked() {
        let dir = tempfile::tempdir().unwrap();
        let (env, path) = (Env::system(), dir.path().join("root-token"));
        let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId::ALONE))
            .await
            .unwrap();
        meta.propose(SetVersion { version: VERSION_MAX }).await.unwrap();
        let is_valid = |secret: &Secret| meta.state().access_token_like(&secret.hash()).unwrap().is_some();

        // A start that was killed after it had written the file.
        write(&path, &Secret::random(&env)).unwrap();
        make(&meta, &env, &path).await.unwrap();
        let first = read(&path).unwrap();
        assert!(is_valid(&first));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        let id = AccessTokenId::new(ID).unwrap();
        meta.propose(RevokeToken {
            id,
            secret_hash: first.hash(),
        })
        .await
        .unwrap();
        make(&meta, &env, &path).await.unwrap();
        take(&meta, &path).await.unwrap();
        assert!(!is_valid(&first));

        let given = dir.path().join("given");
        fs::write(&given, format!("{}\r\n", "x".repeat(40))).unwrap();
        take(&meta, &given).await.unwrap();
        assert!(is_valid(&read(&given).unwrap()));
        fs::write(&given, "hunter2").unwrap();
        let why = take(&meta, &given).await.unwrap_err().to_string();
        assert!(why.contains("given") && !why.contains("hunter2"), "{why}");
        meta.shutdown().await;
    }
}
