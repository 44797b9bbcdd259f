//! Quoting for the commands that messages suggest.

use millrace_api::printable;

/// The word as one argument of a shell command.
pub fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._=-:".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", printable::line(word).replace('\'', r"'\''"))
    }
}
