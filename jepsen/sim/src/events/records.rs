//! No record is in an entry of the metadata log or in a row, if all streams were created at cluster version 3 (M1).

use memchr::memmem::Finder;
use millrace_metadata::command::Command;
use millrace_metadata::version::Feature;

use crate::findings::Findings;

/// Most bodies of the workloads end with this.
const PADDING: &[u8] = b"/xxxxxxxxxxxxxxxx";

pub struct Records {
    padding: Finder<'static>,
    /// A basin is older than version 3, so its records may have gone along with a move.
    has_older_basins: bool,
    is_in_force: bool,
    findings: Findings,
}

impl Records {
    pub fn new(findings: Findings) -> Self {
        Self {
            padding: Finder::new(PADDING),
            has_older_basins: false,
            is_in_force: false,
            findings,
        }
    }

    pub fn applied(&mut self, command: &Command) {
        match command {
            Command::CreateBasin(_) | Command::CreateBasinBy(_) => self.has_older_basins = true,
            Command::SetVersion(c) if c.version.has(Feature::SpeculativeMoves) => {
                self.is_in_force |= !self.has_older_basins;
            }
            _ => {}
        }
    }

    /// `place` names the message or the family of the row.
    pub fn check(&mut self, place: &str, bytes: &[u8]) {
        if self.is_in_force && self.padding.find(bytes).is_some() {
            // Said once.
            self.is_in_force = false;
            self.findings
                .add(format!("M1: the metadata have a record, in {place}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::Trace;

    #[test]
    fn a_record_in_a_row_is_found() {
        let findings = Findings::new(Trace::new(false));
        let mut records = Records::new(findings.clone());
        let row = format!("client/7/{}", "x".repeat(40));
        records.check("streams", row.as_bytes());
        records.is_in_force = true;
        records.check("streams", b"client/7/");
        assert!(findings.list().is_empty());
        records.check("streams", row.as_bytes());
        assert_eq!(findings.list().len(), 1);
    }
}
