//! When certificates end. The libraries for TLS check that, and do not tell it.

use std::ops::Range;
use std::path::{Path, PathBuf};

use millrace_server_base::text_file;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::PrimitiveDateTime;
use time::macros::format_description;

const INTEGER: u8 = 0x02;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
/// The version of a certificate, which the first one leaves out.
const VERSION: u8 = 0xa0;

/// A file with certificates that the node uses.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub path: PathBuf,
    /// The earliest end of those in it, in milliseconds since the Unix epoch.
    pub ends_ms: u64,
}

/// `None` for a file that cannot be read: whoever needs it says so.
pub fn read(path: &Path) -> Option<Certificate> {
    let pem = text_file::read_certificates(path).ok()?;
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(Result::ok);
    let ends_ms = certificates
        .filter_map(|certificate| ends_ms(&certificate))
        .min()?;
    let path = path.to_owned();
    Some(Certificate { path, ends_ms })
}

/// When the first certificate in a file is valid, in milliseconds since the Unix epoch.
pub fn validity_of_first(path: &Path) -> Option<Range<u64>> {
    let pem = text_file::read_certificates(path).ok()?;
    let first = CertificateDer::pem_slice_iter(pem.as_bytes()).next()?.ok()?;
    validity_ms(&first)
}

fn ends_ms(certificate: &[u8]) -> Option<u64> {
    validity_ms(certificate).map(|validity| validity.end)
}

/// The validity of an X.509 certificate (RFC 5280, section 4.1); `None` if it is none.
fn validity_ms(certificate: &[u8]) -> Option<Range<u64>> {
    let mut certificate = Fields(Fields(certificate).next_of(SEQUENCE)?);
    let mut signed = Fields(certificate.next_of(SEQUENCE)?);
    if signed.0.first() == Some(&VERSION) {
        signed.next()?;
    }
    signed.next_of(INTEGER)?;
    let (_algorithm, _issuer) = (signed.next_of(SEQUENCE)?, signed.next_of(SEQUENCE)?);
    let mut validity = Fields(signed.next_of(SEQUENCE)?);
    Some(time_ms(validity.next()?)?..time_ms(validity.next()?)?)
}

fn time_ms((tag, content): (u8, &[u8])) -> Option<u64> {
    let text = std::str::from_utf8(content).ok()?;
    let text = match tag {
        // Two digits for the year, from 1950 to 2049.
        UTC_TIME if text < "50" => format!("20{text}"),
        UTC_TIME => format!("19{text}"),
        GENERALIZED_TIME => text.to_owned(),
        _ => return None,
    };
    let format = format_description!("[year][month][day][hour][minute][second]Z");
    let at = PrimitiveDateTime::parse(&text, format).ok()?.assume_utc();
    Some(
        u64::try_from(at.unix_timestamp())
            .unwrap_or(0)
            .saturating_mul(1000),
    )
}

/// Fields in DER, one after the other.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Tag and content of the next field.
    fn next(&mut self) -> Option<(u8, &'a [u8])> {
        let [tag, first, rest @ ..] = self.0 else {
            return None;
        };
        let (len, rest) = match first {
            0..=0x7f => (usize::from(*first), rest),
            // So many bytes hold the length.
            0x81..=0x84 => {
                let (len, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
                let len = len.iter().fold(0, |len, byte| len << 8 | usize::from(*byte));
                (len, rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(len)?;
        self.0 = rest;
        Some((*tag, content))
    }

    fn next_of(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.next()
            .filter(|(found, _)| *found == tag)
            .map(|(_, content)| content)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    fn ending(year: i32) -> rcgen::Certificate {
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, 3, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap()
    }

    #[test]
    fn the_end_is_read_in_both_ways_in_which_it_is_written() {
        // Days from 1970 to the first of March.
        for (year, days) in [(2027, 20_878), (2049, 28_914), (2051, 29_644)] {
            assert_eq!(ends_ms(ending(year).der()), Some(days * DAY_MS), "{year}");
        }
    }

    #[test]
    fn of_several_in_a_file_the_first_end_counts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("chain.pem");
        std::fs::write(&path, ending(2049).pem() + &ending(2027).pem()).unwrap();
        assert_eq!(read(&path).unwrap().ends_ms, 20_878 * DAY_MS);
        assert!(read(&dir.path().join("absent.pem")).is_none());
    }

    #[test]
    fn what_is_cut_or_changed_does_no_harm() {
        let whole = ending(2027);
        for len in 0..whole.der().len() {
            let _ = ends_ms(&whole.der()[..len]);
            let mut changed = whole.der().to_vec();
            changed[len] ^= 0xff;
            let _ = ends_ms(&changed);
        }
    }
}
