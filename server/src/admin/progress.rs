//! Tells the operator what a command waits for. On standard error, because programs read standard output.

use std::io::{IsTerminal, Write};

pub struct Progress {
    terminal: bool,
    said: String,
}

impl Progress {
    pub fn new() -> Self {
        Self {
            terminal: std::io::stderr().is_terminal(),
            said: String::new(),
        }
    }

    /// On a terminal, the line replaces the last one. Errors of the terminal are ignored.
    pub fn say(&mut self, text: &str) {
        if self.said == text {
            return;
        }
        self.said = text.to_owned();
        let mut out = std::io::stderr().lock();
        let _ = if self.terminal {
            write!(out, "\r\x1b[K{text} ...").and_then(|()| out.flush())
        } else {
            writeln!(out, "{text} ...")
        };
    }

    /// Like [`Self::say`] on a terminal. Nothing elsewhere, because the text changes all the time.
    pub fn tick(&mut self, text: &str) {
        if self.terminal {
            self.say(text);
        }
    }

    /// A line that stays.
    pub fn note(&mut self, text: &str) {
        self.clear();
        eprintln!("{text}");
    }

    /// Leaves an empty line for whatever is printed next.
    pub fn clear(&mut self) {
        if self.terminal && !self.said.is_empty() {
            eprint!("\r\x1b[K");
        }
        self.said.clear();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
