//! No record is in an entry of the metadata log or in a row (M1).

use memchr::memmem::Finder;

use crate::findings::Findings;

/// Most bodies of the workloads end with this.
const PADDING: &[u8] = b"/xxxxxxxxxxxxxxxx";

pub struct Records {
    padding: Finder<'static>,
    is_reported: bool,
    findings: Findings,
}

impl Records {
    pub fn new(findings: Findings) -> Self {
        Self {
            padding: Finder::new(PADDING),
            is_reported: false,
            findings,
        }
    }

    /// `place` names the message or the family of the row.
    pub fn check(&mut self, place: &str, bytes: &[u8]) {
        if !self.is_reported && self.padding.find(bytes).is_some() {
            self.is_reported = true;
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
        records.check("streams", b"client/7/");
        assert!(findings.list().is_empty());
        records.check("streams", row.as_bytes());
        assert_eq!(findings.list().len(), 1);
    }
}
