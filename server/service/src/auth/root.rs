//! The token of the operator, from which all others come.
//!
//! It is in a setting or in a file that the operator names, or else in a file that the first node of a cell makes.
//! A secret that was revoked or replaced stays invalid, whatever files say: it may have leaked.
//!
//! A node whose file went back to such a secret does not start, since it would obey a secret that its operator may have
//! lost. One whose file is only behind those of other nodes does, as in a rolling restart.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use millrace_api::access::Scope;
use millrace_api::name::AccessTokenId;
use millrace_metadata::command::InstallRootToken;
use millrace_metadata::query::AccessTokenRecord;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_base::patience::retry;
use millrace_server_base::text_file;

use super::Secret;

pub(crate) const ID: &str = "root";

#[derive(Debug, thiserror::Error)]
pub enum RootTokenError {
    #[error("root token {path}: {why}")]
    File { path: PathBuf, why: String },
    #[error(
        "root token {0}: the file was rolled back to a token that has been replaced or revoked, and such a \
         token never becomes valid again; write the current token or a new one to the file"
    )]
    RolledBack(PathBuf),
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
    let text = text_file::read(path).map_err(|error| {
        let may_be_secret = path.is_relative()
            && path.extension().is_none()
            && path.to_str().is_some_and(|name| Secret::given(name).is_ok());
        if may_be_secret && error.kind() == io::ErrorKind::NotFound {
            let why = "no such file; root-token-file takes a path, and root-token the token itself";
            return RootTokenError::file(Path::new("(name not shown)"), why);
        }
        RootTokenError::file(path, error)
    })?;
    Secret::given(&text).map_err(|why| RootTokenError::file(path, why))
}

/// Has the secret in the operator's file be that of the root token. `last` is where this node keeps the hash of the secret
/// that it last started with.
///
/// # Errors
///
/// [`RootTokenError::RolledBack`] if the file has changed to a secret that another one has replaced.
pub async fn take(meta: &Meta, path: &Path, last: &Path) -> Result<(), RootTokenError> {
    let secret = read(path)?;
    let hash = BASE64_STANDARD.encode(secret.hash());
    let before = match fs::read_to_string(last) {
        Ok(text) => Some(text.trim().to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(RootTokenError::file(last, error)),
    };
    let file = path.display();
    if retry(|| install(meta, &secret, false)).await? {
        tracing::info!(%file, "using the root token from this file");
    } else if !has_root(meta)? {
        tracing::warn!(
            %file,
            "the root token was revoked, so the one in this file is invalid; to have a root token again, write a new one to the file"
        );
    } else if before.as_ref().is_some_and(|before| *before != hash) {
        return Err(RootTokenError::RolledBack(path.to_owned()));
    } else {
        tracing::warn!(
            %file,
            "the root token in this file was replaced and is invalid; write the current token to the file"
        );
    }
    // A full disk does not keep a node from starting.
    if before.as_ref() != Some(&hash)
        && let Err(error) = write(last, &hash)
    {
        tracing::warn!(
            file = %last.display(),
            %error,
            "failed to record the root token's hash; the next start may not detect a rollback of root-token-file"
        );
    }
    Ok(())
}

/// Like [`take`], where nothing records the secret of the last start. So one that is no longer valid only gets a
/// warning. `setting` names where it came from.
pub async fn take_secret(meta: &Meta, secret: &Secret, setting: &str) -> Result<(), RootTokenError> {
    if retry(|| install(meta, secret, false)).await? {
        tracing::info!("using the root token from {setting}");
    } else {
        tracing::warn!(
            "the root token in {setting} was replaced or revoked and is invalid; set the current token or a new one"
        );
    }
    Ok(())
}

/// Whether a root token is valid. One that a client has issued under its id is none.
fn has_root(meta: &Meta) -> Result<bool, MetaError> {
    let id = AccessTokenId::new(ID).expect("it is short");
    let has = meta.state().at_once(|state| match state.access_token(&id)? {
        Some(token) => state.is_root_secret(&token.secret_hash),
        None => Ok(false),
    });
    has.map_err(MetaError::from)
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
        write(path, secret.reveal()).map_err(|error| RootTokenError::file(path, error))?;
        secret
    };
    if retry(|| install(meta, &secret, true)).await? {
        tracing::info!(file = %path.display(), "wrote the initial root access token; if you cannot read the file, as in a container, run `millrace token issue admin` there with the node's user and --config or --data-dir");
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
        issuers: Vec::new(),
    };
    meta.propose(InstallRootToken { token, first }).await?;
    Ok(meta.state().access_token_like(&secret.hash())?.is_some())
}

/// For the owner's eyes alone, and whole or not at all.
fn write(path: &Path, line: &str) -> io::Result<()> {
    let begun = path.with_extension("new");
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&begun)?;
    writeln!(file, "{line}")?;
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
    use millrace_metadata::command::{RevokeToken, SetVersion};
    use millrace_metadata::version::VERSION_MAX;
    use millrace_raft::group::MetaOptions;

    use super::*;

    #[test]
    fn a_token_that_is_given_as_the_path_is_not_printed() {
        let token = "x".repeat(40);
        let error = |path: &str| read(Path::new(path)).err().unwrap().to_string();
        assert!(!error(&token).contains(&token));
        assert!(error(&format!("/missing/{token}")).contains(&token));
    }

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
        write(&path, Secret::random(&env).reveal()).unwrap();
        make(&meta, &env, &path).await.unwrap();
        let first = read(&path).unwrap();
        assert!(is_valid(&first));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        let id = AccessTokenId::new(ID).unwrap();
        meta.propose(RevokeToken {
            id,
            secret_hash: first.hash(),
            by: None,
        })
        .await
        .unwrap();
        make(&meta, &env, &path).await.unwrap();
        let last = dir.path().join("last");
        take(&meta, &path, &last).await.unwrap();
        assert!(!is_valid(&first));

        let given = dir.path().join("given");
        fs::write(&given, format!("{}\r\n", "x".repeat(40))).unwrap();
        take(&meta, &given, &last).await.unwrap();
        assert!(is_valid(&read(&given).unwrap()));
        fs::write(&given, "hunter2").unwrap();
        let why = take(&meta, &given, &last).await.unwrap_err().to_string();
        assert!(why.contains("given") && !why.contains("hunter2"), "{why}");
        meta.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_file_that_is_rolled_back_ends_the_start_and_one_that_is_behind_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId::ALONE))
            .await
            .unwrap();
        meta.propose(SetVersion { version: VERSION_MAX }).await.unwrap();
        let [a, b, c] = ["a", "b", "c"].map(|it| Secret::given(&it.repeat(40)).unwrap());
        let is_valid = |secret: &Secret| meta.state().access_token_like(&secret.hash()).unwrap().is_some();
        let start = async |node: &str, secret: &Secret| {
            let path = dir.path().join("given");
            fs::write(&path, secret.reveal()).unwrap();
            take(&meta, &path, &dir.path().join(node)).await
        };

        start("one", &a).await.unwrap();
        start("two", &a).await.unwrap();
        start("one", &b).await.unwrap();
        for behind in ["two", "two", "new"] {
            start(behind, &a).await.unwrap();
        }
        for _ in 0..2 {
            assert!(matches!(
                start("one", &a).await,
                Err(RootTokenError::RolledBack(_))
            ));
        }
        assert!(!is_valid(&a) && is_valid(&b));

        let id = AccessTokenId::new(ID).unwrap();
        let secret_hash = b.hash();
        meta.propose(RevokeToken {
            id,
            secret_hash,
            by: None,
        })
        .await
        .unwrap();
        start("one", &b).await.unwrap();
        start("two", &b).await.unwrap();
        assert!(!is_valid(&a) && !is_valid(&b));
        start("one", &c).await.unwrap();
        start("one", &b).await.unwrap_err();
        assert!(!is_valid(&b) && is_valid(&c));
        meta.shutdown().await;
    }
}
