//! The files of `s2 lite`, and the place of Millrace's own beside them.

use std::io::{self, ErrorKind};
use std::path::Path;

/// Everything goes below this name, because `s2 lite` and Millrace both have a `wal/`.
pub const OWN_DIRECTORY: &str = "millrace";
/// SlateDB's directories, and the suffix of the numbered files in each. A separate WAL location has only the second.
pub const SIGNS: [(&str, &str); 2] = [("manifest", ".manifest"), ("wal", ".sst")];
const NUMBER_DIGITS: usize = 20;

/// Whether data of `s2 lite` can be seen in this directory.
pub fn has_s2_lite_data(root: &Path) -> bool {
    SIGNS
        .into_iter()
        .any(|(directory, suffix)| matches!(in_directory(&root.join(directory), suffix), Ok(true)))
}

pub fn is_numbered(name: &str, suffix: &str) -> bool {
    name.strip_suffix(suffix).is_some_and(|number| {
        number.len() == NUMBER_DIGITS && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

pub fn in_directory(directory: &Path, suffix: &str) -> io::Result<bool> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(false);
        }
        entries => entries?,
    };
    for entry in entries {
        if is_numbered(&entry?.file_name().to_string_lossy(), suffix) {
            return Ok(true);
        }
    }
    Ok(false)
}
