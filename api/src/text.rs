//! Text as programs save it.
//!
//! Editors on Windows put a byte-order mark before UTF-8, or write UTF-16 with one. A file that was allocated in blocks
//! ends in zeros. None of that is part of the text. Without a mark the text must be UTF-8: other encodings cannot be
//! told apart and are refused.

/// Why bytes are no text, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    #[error("line {line} is not UTF-8: save the file as UTF-8")]
    Encoding { line: usize },
    #[error("line {line} contains a NUL byte, which suggests UTF-16: save the file as UTF-8")]
    Zero { line: usize },
    #[error(
        "the file has a UTF-16 byte order mark but is truncated or not valid UTF-16: save the file as UTF-8"
    )]
    Utf16,
}

/// The text in the bytes of a file.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes)?,
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes)?,
        _ => {
            let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let text = str::from_utf8(text).map_err(|error| NotText::Encoding {
                line: line_of(text, error.valid_up_to()),
            })?;
            text.to_owned()
        }
    };
    let text = text.trim_end_matches('\0');
    match text.find('\0') {
        None => Ok(text.to_owned()),
        Some(at) => Err(NotText::Zero {
            line: line_of(text.as_bytes(), at),
        }),
    }
}

/// Certificates or keys in PEM, with lines as a PEM parser expects them. There may be notes in any encoding around
/// them, and marks in the middle of files that were joined.
pub fn decode_pem(bytes: &[u8]) -> String {
    let text = decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    text.lines().flat_map(|line| [trim(line), "\n"]).collect()
}

/// A single value, such as a token, without the mark, line breaks, spaces and zeros that a file may add.
pub fn trim(value: &str) -> &str {
    value.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\0'))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let (pairs, rest) = bytes.as_chunks();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>();
    text.ok().filter(|_| rest.is_empty()).ok_or(NotText::Utf16)
}

/// The line of a byte, counted from 1.
fn line_of(text: &[u8], at: usize) -> usize {
    1 + text[..at].iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "zone = \"Zürich\"\r\nlog = '💡'\n";

    fn utf16(unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("\u{feff}{TEXT}");
        marked.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn text_is_the_same_however_it_was_saved() {
        for saved in [
            TEXT.as_bytes().to_vec(),
            format!("\u{feff}{TEXT}").into_bytes(),
            format!("{TEXT}\0\0\0").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(TEXT), "{saved:?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn what_cannot_be_told_is_refused_with_its_line() {
        let latin1 = b"cluster = 'eu'\nzone = 'Z\xfcrich'";
        assert_eq!(decode(latin1), Err(NotText::Encoding { line: 2 }));
        let unmarked = &utf16(u16::to_le_bytes)[2..];
        assert_eq!(decode(unmarked), Err(NotText::Encoding { line: 1 }));
        assert_eq!(decode(b"a\nb\nc\0d"), Err(NotText::Zero { line: 3 }));
        let cut = utf16(u16::to_le_bytes);
        assert_eq!(decode(&cut[..cut.len() - 1]), Err(NotText::Utf16));
    }

    #[test]
    fn pem_keeps_its_sections_whatever_is_around_them() {
        let joined = "Subject: Z\u{fc}rich\r\n  -----BEGIN X-----\t\r\nAA==\r\n-----END X-----\n\u{feff}-----BEGIN Y-----";
        let expected = "Subject: Zürich\n-----BEGIN X-----\nAA==\n-----END X-----\n-----BEGIN Y-----\n";
        assert_eq!(decode_pem(joined.as_bytes()), expected);
        let latin1 = decode_pem(b"# Z\xfcrich\n-----BEGIN X-----");
        assert!(latin1.ends_with("\n-----BEGIN X-----\n"), "{latin1}");
    }

    #[test]
    fn a_value_has_nothing_of_its_file_around_it() {
        assert_eq!(trim("\u{feff} secret=\r\n\0"), "secret=");
    }
}
