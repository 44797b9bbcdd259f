//! Data of earlier releases. Each has a directory in `dev/releases/`; see docs/internals/contributing.md.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The newest cluster version that each release supports. Its kept data is at that version.
const VERSIONS: [(&str, u32); 6] = [
    ("030deb2", 1),
    ("1a52e65", 2),
    ("2f63f1d", 3),
    ("6a192bc", 4),
    ("a2e026f", 5),
    ("d33562c", 6),
];

pub struct Release {
    pub name: String,
    /// The cluster version of its data.
    pub version: u32,
    dir: PathBuf,
}

/// All that are kept, in order of their names.
pub fn all() -> Vec<Release> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../releases");
    let entries = fs::read_dir(&root).expect("releases are kept");
    let mut all: Vec<_> = entries
        .map(|entry| entry.unwrap())
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        .map(|entry| {
            let name = entry.file_name().into_string().unwrap();
            let known = VERSIONS.iter().find(|(release, _)| *release == name);
            Release {
                version: known.unwrap_or_else(|| panic!("add {name} to VERSIONS")).1,
                dir: entry.path(),
                name,
            }
        })
        .collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    assert!(!all.is_empty(), "{} is empty", root.display());
    all
}

/// The one release that can share a cluster with this one. Only its `.proto` files are kept.
pub fn previous() -> Release {
    all()
        .into_iter()
        .max_by_key(|it| it.version)
        .expect("releases are kept")
}

pub fn named(name: &str) -> Release {
    let found = all().into_iter().find(|it| it.name == name);
    found.unwrap_or_else(|| panic!("{name} is not kept"))
}

/// The releases with this cluster version or a later one.
pub fn since(version: u32) -> Vec<Release> {
    let mut since = all();
    since.retain(|release| release.version >= version);
    assert!(!since.is_empty(), "no release of version {version} is kept");
    since
}

impl Release {
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// A file that was kept compressed.
    pub fn read(&self, name: &str) -> Vec<u8> {
        let file = self.path(name);
        zstd::decode_all(open(&file)).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
    }
}

/// The new release that is to be kept; `dev/scripts/keep.sh` says where.
pub fn to_keep() -> PathBuf {
    let dir = std::env::var_os("MILLRACE_KEEP").expect("dev/scripts/keep.sh sets MILLRACE_KEEP");
    dir.into()
}

/// Compresses a file of the release that is to be kept. One that is there already stays, and is an error.
pub fn keep(name: &str, bytes: &[u8]) {
    let path = to_keep().join(name);
    let mut file = File::create_new(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let packed = zstd::encode_all(bytes, 19).unwrap();
    file.write_all(&packed).unwrap();
}

/// All that is in a directory, as [`keep`] takes it. Of files that were made long beforehand there are the written parts.
pub fn pack(dir: &Path) -> Vec<u8> {
    let tar = Command::new("tar")
        .args([
            "--create",
            "--sparse",
            "--hole-detection=raw",
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--directory",
        ])
        .arg(dir)
        .arg(".")
        .output()
        .expect("tar runs");
    assert!(tar.status.success(), "{}", String::from_utf8_lossy(&tar.stderr));
    tar.stdout
}

/// Takes an archive apart: one that [`keep`] has written, or any that tar can read.
pub fn unpack(archive: &Path, into: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--directory"]).arg(into);
    let packed = archive.extension().is_some_and(|extension| extension == "zst");
    if !packed {
        let status = tar.arg("--file").arg(archive).status().expect("tar runs");
        return assert!(status.success(), "tar cannot read {}", archive.display());
    }
    let mut tar = tar.stdin(Stdio::piped()).spawn().expect("tar runs");
    let mut contents = zstd::Decoder::new(open(archive)).unwrap();
    // For archives made with `zstd --long=30`.
    contents.window_log_max(30).unwrap();
    io::copy(&mut contents, &mut tar.stdin.take().expect("it is piped")).unwrap();
    assert!(
        tar.wait().unwrap().success(),
        "tar cannot read {}",
        archive.display()
    );
}

fn open(path: &Path) -> File {
    File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
