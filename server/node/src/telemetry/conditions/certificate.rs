//! When certificates end. The libraries for TLS check that, and do not tell it.

use std::ops::Range;
use std::path::{Path, PathBuf};

use millrace_server_base::text_file;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::time::ASN1Time;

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

/// Returns `None` for a malformed certificate. Times before 1970 become 0.
fn validity_ms(der: &[u8]) -> Option<Range<u64>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let ms = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0) * 1000;
    let validity = certificate.validity();
    Some(ms(validity.not_before)..ms(validity.not_after))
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
