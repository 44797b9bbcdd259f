//! Errors as an operator reads them.

use millrace_api::printable;

/// The error and its causes, each said once: many errors quote their cause.
pub fn said_once(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.contains(&cause) {
            continue;
        }
        if !text.is_empty() {
            text.push_str(": ");
        }
        text.push_str(&cause);
    }
    printable::lines(&text)
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("metadata: {0}")]
    struct Quoting(#[from] std::io::Error);

    #[test]
    fn a_cause_that_was_quoted_is_not_said_again() {
        let quoting: Result<(), Quoting> = Err(std::io::Error::other("the disk is full").into());
        let error = quoting.context("failed to start the node").unwrap_err();
        assert_eq!(
            said_once(&error),
            "failed to start the node: metadata: the disk is full"
        );
        let plain = anyhow::anyhow!("no route").context("no answer");
        assert_eq!(said_once(&plain), "no answer: no route");
    }
}
