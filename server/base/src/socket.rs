//! Sockets in the file system, through which a node is reached by its owner alone.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixSocket};

pub use crate::platform::Shortcut;
use crate::platform::short_path;

/// Bytes of a path that fits into an address.
const PATH_LEN_MAX: usize = 100;
const BACKLOG: u32 = 64;

/// Listens there, in the place of an earlier process.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let socket = UnixSocket::new_stream()?;
    let (address, _dir) = address(path)?;
    socket.bind(address)?;
    // Nobody can connect before it listens.
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    socket.listen(BACKLOG)
}

/// Whether a process listens there, and this one may connect.
pub fn is_served(path: &Path) -> bool {
    address(path).is_ok_and(|(address, _dir)| std::os::unix::net::UnixStream::connect(address).is_ok())
}

/// The path, or a shorter one that leads there while the second value lives.
pub fn address(path: &Path) -> io::Result<(PathBuf, Option<Shortcut>)> {
    match (path.parent(), path.file_name()) {
        (Some(dir), Some(name)) if path.as_os_str().len() > PATH_LEN_MAX => {
            let (short, shortcut) = short_path(dir)?;
            Ok((short.join(name), Some(shortcut)))
        }
        _ => Ok((path.to_owned(), None)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixStream;

    use super::*;

    async fn connect(path: &Path) -> io::Result<UnixStream> {
        let (address, _dir) = address(path)?;
        UnixStream::connect(address).await
    }

    #[tokio::test]
    async fn a_socket_is_its_owners_however_long_its_path_is() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("x".repeat(120));
        fs::create_dir(&deep).unwrap();
        for path in [dir.path().join("api.sock"), deep.join("api.sock")] {
            drop(listen(&path).unwrap());
            assert!(connect(&path).await.is_err(), "nobody listens any more");
            assert!(!is_served(&path));
            let listener = listen(&path).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            let (accepted, connected) = tokio::join!(listener.accept(), connect(&path));
            assert!(accepted.is_ok() && connected.is_ok());
            assert!(is_served(&path));
        }
    }
}
