//! The incarnations of a node that were registered, or may have been, from one data directory.
//!
//! Each is written down before the group can hear of it. So a directory that does not know an incarnation that the
//! group knows is an old copy: another copy has been used since.

use std::path::{Path, PathBuf};

use millrace_api::id::Incarnation;
use millrace_metadata::error::StoreError;
use parking_lot::{Mutex, MutexGuard};

use super::dir::write_durably;

/// Newest incarnations that are kept. The knowledge of other members may be behind by as many.
const INCARNATIONS_MAX: usize = 256;

#[derive(Debug)]
pub struct Incarnations {
    file: PathBuf,
    /// Oldest first.
    known: Mutex<Vec<Incarnation>>,
}

impl Incarnations {
    /// Reads the file. Without a file, no incarnation is known.
    pub fn open(file: PathBuf) -> Result<Self, StoreError> {
        let known = read(&file)?;
        Ok(Self {
            file,
            known: Mutex::new(known),
        })
    }

    /// Whether another directory than this one was in use for the node under this incarnation. `false` in a directory
    /// that knows none at all: it was never asked to remember any.
    pub fn misses(&self, incarnation: Incarnation) -> bool {
        let known = self.known();
        !known.is_empty() && !known.contains(&incarnation)
    }

    pub fn knows(&self, incarnation: Incarnation) -> bool {
        self.known().contains(&incarnation)
    }

    pub fn is_empty(&self) -> bool {
        self.known().is_empty()
    }

    /// Adds an incarnation as the newest. Durable when this returns. Blocks.
    pub fn remember(&self, incarnation: Incarnation) -> Result<(), StoreError> {
        let mut known = self.known();
        if known.last() == Some(&incarnation) {
            return Ok(());
        }
        let mut next = known.clone();
        next.retain(|known| *known != incarnation);
        next.push(incarnation);
        let excess = next.len().saturating_sub(INCARNATIONS_MAX);
        next.drain(..excess);
        let lines: Vec<String> = next
            .iter()
            .map(|incarnation| format!("{incarnation}\n"))
            .collect();
        write_durably(&self.file, lines.concat().as_bytes())
            .map_err(|error| StoreError::io("write incarnation history", error))?;
        *known = next;
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, Vec<Incarnation>> {
        self.known.lock()
    }
}

fn read(file: &Path) -> Result<Vec<Incarnation>, StoreError> {
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(StoreError::io("read incarnation history", error)),
    };
    let parse = |line: &str| {
        let digits = line.len() == 32 && line.bytes().all(|byte| byte.is_ascii_hexdigit());
        let incarnation = digits.then(|| u128::from_str_radix(line, 16).ok()).flatten();
        incarnation
            .map(Incarnation)
            .ok_or_else(|| StoreError::corrupt("lives", format_args!("{line:?}")))
    };
    text.lines().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_that_was_remembered_is_known_after_the_next_start_and_others_are_missed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lives");
        let incarnations = Incarnations::open(file.clone()).unwrap();
        assert!(
            !incarnations.misses(Incarnation(1)),
            "nothing was to be remembered yet"
        );
        incarnations.remember(Incarnation(1)).unwrap();
        incarnations.remember(Incarnation(2)).unwrap();
        let copy = std::fs::read(&file).unwrap();
        incarnations.remember(Incarnation(3)).unwrap();
        let again = Incarnations::open(file.clone()).unwrap();
        assert!((1..=3).all(|incarnation| !again.misses(Incarnation(incarnation))));
        std::fs::write(&file, copy).unwrap();
        assert!(
            Incarnations::open(file).unwrap().misses(Incarnation(3)),
            "an old copy"
        );
    }

    #[test]
    fn only_so_many_incarnations_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let incarnations = Incarnations::open(dir.path().join("lives")).unwrap();
        for incarnation in 0..INCARNATIONS_MAX as u128 + 10 {
            incarnations.remember(Incarnation(incarnation)).unwrap();
        }
        assert!(incarnations.misses(Incarnation(9)) && !incarnations.misses(Incarnation(10)));
        incarnations.remember(Incarnation(10)).unwrap();
        incarnations.remember(Incarnation(0)).unwrap();
        assert!(
            incarnations.knows(Incarnation(10)) && !incarnations.knows(Incarnation(11)),
            "it was remembered anew"
        );
    }

    #[test]
    fn a_file_that_nobody_wrote_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lives");
        std::fs::write(&file, "not a life\n").unwrap();
        assert!(matches!(
            Incarnations::open(file),
            Err(StoreError::Corrupt { .. })
        ));
    }
}
