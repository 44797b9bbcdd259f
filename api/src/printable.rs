//! Untrusted text, made safe to show in terminals, logs and error messages.
//!
//! Stream names and token IDs may contain any character. Control characters, line separators and bidirectional controls
//! are escaped. Backslashes are not, so escaping twice changes nothing.

/// Bytes of an error message. Percent-encoded and repeated in the details, it still fits in the 8 KiB of metadata that
/// gRPC clients accept.
pub const MESSAGE_LEN_MAX: usize = 1024;

const OMISSION: &str = " [...] ";

/// The text on one line, with escapes such as `\n` and `\u{1b}`.
pub fn line(text: &str) -> String {
    escaped(text, |c, out| out.extend(c.escape_default()))
}

/// Like [`line()`], but keeps line feeds. For output whose untrusted parts have none.
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// The same value as the compact JSON in `text`, with `\u` escapes for what JSON allows unescaped.
pub fn json(text: &str) -> String {
    escaped(text, |c, out| out.push_str(&format!("\\u{:04x}", u32::from(c))))
}

fn escaped(text: &str, escape: impl Fn(char, &mut String)) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        let is_layout = matches!(
            c,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        );
        if c.is_control() || is_layout {
            escape(c, &mut out);
        } else {
            out.push(c);
        }
    }
    out
}

/// The message in at most [`MESSAGE_LEN_MAX`] bytes. The middle is left out, because a quoted input stands between what
/// failed and what was expected.
pub fn shortened(message: String) -> String {
    if message.len() <= MESSAGE_LEN_MAX {
        return message;
    }
    let kept = (MESSAGE_LEN_MAX - OMISSION.len()) / 2;
    let head = &message[..message.floor_char_boundary(kept)];
    let tail = &message[message.ceil_char_boundary(message.len() - kept)..];
    [head, OMISSION, tail].concat()
}

/// The text without the `user:password@` of any URL in it.
pub fn without_userinfo(text: &str) -> String {
    let mut parts = text.split("://");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part.split(['/', '?', '#', ' ']).next().unwrap_or_default();
        out.push_str("://");
        out.push_str(&part[authority.rfind('@').map_or(0, |at| at + 1)..]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "a\x1b[2J\r\n\t\x7f\u{9b}\u{2028}\u{202e}\u{2066}z";

    #[test]
    fn controls_are_escaped_once_and_other_text_is_kept() {
        let shown = r"a\u{1b}[2J\r\n\t\u{7f}\u{9b}\u{2028}\u{202e}\u{2066}z";
        assert_eq!(line(NAME), shown);
        assert_eq!(line(shown), shown);
        assert_eq!(line("Zürich/日本 \"💡\""), "Zürich/日本 \"💡\"");
        assert_eq!(lines("a\r\nb\x1b\n"), "a\\r\nb\\u{1b}\n");
    }

    #[test]
    fn json_keeps_its_value() {
        let shown = json(&serde_json::to_string(NAME).unwrap());
        assert!(shown.bytes().all(|byte| byte.is_ascii_graphic()), "{shown}");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), NAME);
    }

    #[test]
    fn a_long_message_keeps_both_ends() {
        let short = shortened(format!(
            "unknown value {}, expected a number",
            "💡".repeat(10_000)
        ));
        assert!(short.len() <= MESSAGE_LEN_MAX);
        assert!(short.starts_with("unknown value 💡") && short.ends_with("💡, expected a number"));
        assert_eq!(shortened(short.clone()), short);
    }

    #[test]
    fn urls_lose_their_credentials_only() {
        assert_eq!(
            without_userinfo("PUT http://me:p@ss@host:9/a@b and s3://bucket failed for a@b"),
            "PUT http://host:9/a@b and s3://bucket failed for a@b"
        );
    }
}
