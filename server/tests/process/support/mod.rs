//! Fixtures for tests of the program. Every node is a [`millrace_jepsen::live::process::Process`], which is killed when
//! it is dropped, so a test that fails leaves none behind.

mod api;
mod chat;
mod cluster;
mod command;
mod node;
mod writer;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

pub use self::api::{Api, BASIN};
pub use self::chat::Chat;
pub use self::cluster::{Cluster, FOUNDERS};
pub use self::command::{Ran, millrace, millrace_after, program, run};
pub use self::node::{Node, Server};
pub use self::writer::Writer;

/// A directory that goes away with a test that passes and stays, named on stderr, after one that fails.
#[derive(Debug)]
pub struct Scratch {
    dir: Option<tempfile::TempDir>,
}

impl Scratch {
    /// Under `MILLRACE_TEST_DIR`, or the system's directory for temporary files.
    pub fn new(name: &str) -> Result<Self> {
        let mut builder = tempfile::Builder::new();
        let prefix = format!("millrace-{name}-");
        builder.prefix(&prefix);
        let dir = match std::env::var_os("MILLRACE_TEST_DIR") {
            Some(parent) => {
                fs::create_dir_all(&parent)?;
                builder.tempdir_in(parent)?
            }
            None => builder.tempdir()?,
        };
        Ok(Self { dir: Some(dir) })
    }

    pub fn path(&self) -> &Path {
        self.dir.as_ref().expect("held until drop").path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("data and logs are kept in {}", dir.keep().display());
        }
    }
}

/// Copies a directory and all below it. The files must not change meanwhile.
pub fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else if entry.file_type()?.is_file() {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// The files below a directory, which may be missing or change meanwhile.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let below = |entry: fs::DirEntry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => files(&entry.path()),
        _ => vec![entry.path()],
    };
    entries.flat_map(below).collect()
}
