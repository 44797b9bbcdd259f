//! Files that people write for a node: settings, the init file, certificates and keys. They are read in whichever way a
//! program saved them, or refused with a text that says what to do.

use std::io::{self, ErrorKind};
use std::path::Path;

use millrace_api::text;

const NOT_PEM: &str = "the file is not PEM (expected a line like -----BEGIN CERTIFICATE-----). Convert a DER certificate \
     with `openssl x509 -inform der -in FILE`, a DER key with `openssl pkey -inform der -in FILE`, or a \
     .pfx or .p12 file with `openssl pkcs12 -nodes -in FILE`";
const CUT_SHORT: &str = "the file is truncated: a line like -----END CERTIFICATE----- is missing";
const HAS_PASSPHRASE: &str =
    "keys protected by a passphrase are not supported; decrypt the key with `openssl pkey -in FILE`";

/// The file's text.
pub fn read(path: &Path) -> io::Result<String> {
    text::decode(&std::fs::read(path)?).map_err(refused)
}

/// Certificates, as PEM. The file may contain none.
pub fn read_certificates(path: &Path) -> io::Result<String> {
    let pem = text::decode_pem(&std::fs::read(path)?);
    let count = |mark| pem.matches(mark).count();
    match (count("-----BEGIN "), count("-----END ")) {
        _ if pem.trim().is_empty() => Err(refused("the file is empty")),
        (0, _) => Err(refused(NOT_PEM)),
        (begun, ended) if begun > ended => Err(refused(CUT_SHORT)),
        _ => Ok(pem),
    }
}

/// A private key, as PEM.
pub fn read_key(path: &Path) -> io::Result<String> {
    let pem = read_certificates(path)?;
    let has = |kind: &str| pem.contains(&format!("-----BEGIN {kind}PRIVATE KEY-----"));
    let is_plain = ["", "RSA ", "EC "].into_iter().any(has) && !pem.contains("Proc-Type: 4,ENCRYPTED");
    match is_plain {
        true => Ok(pem),
        false if pem.contains("ENCRYPTED") => Err(refused(HAS_PASSPHRASE)),
        false => Err(refused(
            "the file contains no private key in a supported format (PKCS#8, PKCS#1 or SEC1)",
        )),
    }
}

fn refused(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(read: fn(&Path) -> io::Result<String>, content: &[u8]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        read(file.path()).unwrap_err().to_string()
    }

    #[test]
    fn what_is_no_text_is_refused_with_what_to_do() {
        assert!(refusal(read, b"zone = 'Z\xfcrich'").contains("save the file as UTF-8"));
    }

    #[test]
    fn what_is_no_usable_pem_is_refused_with_what_to_do() {
        let der = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
        assert!(refusal(read_certificates, der.cert.der()).contains("openssl x509"));
        let pem = der.cert.pem();
        let cut = pem.rsplit_once("-----END").unwrap().0;
        assert!(refusal(read_certificates, cut.as_bytes()).contains("truncated"));
        assert!(refusal(read_key, pem.as_bytes()).contains("no private key"));
        for locked in [
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAA==\n-----END ENCRYPTED PRIVATE KEY-----",
            "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAA==\n-----END RSA PRIVATE KEY-----",
        ] {
            assert!(
                refusal(read_key, locked.as_bytes()).contains("passphrase"),
                "{locked}"
            );
        }
    }
}
