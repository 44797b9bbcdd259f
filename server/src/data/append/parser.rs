//! Turns the input of `millrace append` into batches, in bounded memory.

use std::io::{self, ErrorKind, Read};
use std::mem::take;
use std::ops::ControlFlow;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX, HTTP_JSON_APPEND_MAX};
use millrace_api::proto::AppendRecord;
use millrace_api::text::{self, NotText};

use super::rules::{Rules, is_close};
use crate::data::json_line;

const TOO_LARGE: &str = "a record can have at most 1 MiB, including its headers and 8 bytes of overhead";
const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Each line is the body of a record
    Lines,
    /// Like `lines`, but each record keeps its line break
    Text,
    /// Each line is a record as `millrace read --json` writes it
    Json,
    /// The whole input, byte for byte, is the body of one record
    Whole,
}

#[derive(Default)]
pub struct Batch {
    pub records: Vec<AppendRecord>,
    pub metered_bytes: usize,
    /// The line of its last record, counted from 1.
    pub last_line: u64,
    /// Only the end of the input has ended its record.
    pub is_unterminated: bool,
}

pub struct Parser {
    format: Format,
    rules: Rules,
    /// The start of a line whose end has not arrived.
    partial: Vec<u8>,
    lines: u64,
    full: Vec<Batch>,
    open: Batch,
}

impl Parser {
    pub fn new(format: Format, rules: Rules) -> Self {
        Self {
            format,
            rules,
            partial: Vec::new(),
            lines: 0,
            full: Vec::new(),
            open: Batch::default(),
        }
    }

    /// Emits every complete line before it waits for more input, and every line before an invalid one. Blocks.
    pub fn run(mut self, mut input: impl Read, mut emit: impl FnMut(Batch) -> ControlFlow<()>) -> Result<()> {
        let (mut buffer, mut decoder) = (vec![0; BATCH_METERED_BYTES_MAX], Decoder::default());
        loop {
            let chunk = match input.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => &buffer[..read.context("failed to read the input")?],
            };
            let parsed = match self.format {
                Format::Whole => self.extend(chunk, chunk.is_empty()),
                _ => {
                    let (text, rest) = decoder.decode(chunk);
                    let split = self.split(&text, chunk.is_empty() && rest.is_ok());
                    split
                        .and(rest)
                        .with_context(|| format!("line {}", self.lines + 1))
                }
            };
            self.end_batch();
            if let Some(last) = self.full.last_mut() {
                last.is_unterminated = chunk.is_empty();
            }
            if self.full.drain(..).try_for_each(&mut emit).is_break() || parsed.is_err() || chunk.is_empty() {
                return parsed;
            }
        }
    }

    fn split(&mut self, text: &[u8], is_last: bool) -> Result<()> {
        for part in text.split_inclusive(|byte| *byte == b'\n') {
            self.extend(part, part.ends_with(b"\n"))?;
        }
        self.extend(&[], is_last && !self.partial.is_empty())
    }

    fn extend(&mut self, part: &[u8], is_complete: bool) -> Result<()> {
        let len_max = if self.format == Format::Json {
            HTTP_JSON_APPEND_MAX
        } else {
            BATCH_METERED_BYTES_MAX
        };
        ensure!(self.partial.len() + part.len() <= len_max, TOO_LARGE);
        self.partial.extend_from_slice(part);
        if is_complete {
            if let Some((record, old_seq_num)) = self.record()? {
                self.push(record, old_seq_num)?;
            }
            self.partial.clear();
            self.lines += 1;
        }
        Ok(())
    }

    /// `None` for a blank line between JSON records or JSON values.
    fn record(&self) -> Result<Option<(AppendRecord, Option<u64>)>> {
        let line = &self.partial[..];
        let is_blank = || str::from_utf8(line).is_ok_and(|line| text::trim(line).is_empty());
        let body = match self.format {
            Format::Json if is_blank() => return Ok(None),
            Format::Lines | Format::Text if self.rules.requires_json && is_blank() => return Ok(None),
            Format::Json => return json_line::parse(line).map(Some),
            Format::Lines => line
                .strip_suffix(b"\r\n")
                .or(line.strip_suffix(b"\n"))
                .unwrap_or(line),
            Format::Text | Format::Whole => line,
        };
        let record = AppendRecord {
            body: Bytes::copy_from_slice(body),
            ..AppendRecord::default()
        };
        Ok(Some((record, None)))
    }

    fn push(&mut self, record: AppendRecord, old_seq_num: Option<u64>) -> Result<()> {
        let bytes = record.metered_bytes();
        ensure!(bytes <= BATCH_METERED_BYTES_MAX, TOO_LARGE);
        if self.open.metered_bytes + bytes > BATCH_METERED_BYTES_MAX {
            self.end_batch();
        }
        if self.open.records.is_empty() {
            self.rules.check_batch()?;
        }
        let closes = is_close(&record);
        self.rules.check(&record, old_seq_num)?;
        self.open.records.push(record);
        self.open.metered_bytes += bytes;
        self.open.last_line = self.lines + 1;
        if closes || self.open.records.len() == BATCH_RECORDS_MAX {
            self.end_batch();
        }
        Ok(())
    }

    fn end_batch(&mut self) {
        if !self.open.records.is_empty() {
            self.full.push(take(&mut self.open));
        }
    }
}

/// The part of a file that has been checked. Reading fails if the file has shrunk, as when a log is rotated.
pub struct Checked<R>(pub io::Take<R>);

impl<R: Read> Read for Checked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if self.0.limit() > 0 => Err(io::Error::other("the file was truncated meanwhile")),
            len => Ok(len),
        }
    }
}

/// Drops a byte order mark, and converts UTF-16 that has one to UTF-8. Other bytes pass unchanged.
#[derive(Default)]
struct Decoder {
    pending: Vec<u8>,
    has_started: bool,
    utf16: Option<fn([u8; 2]) -> u16>,
}

impl Decoder {
    /// An empty chunk is the end of the input. Also returns the text before an error.
    fn decode(&mut self, chunk: &[u8]) -> (Vec<u8>, Result<()>) {
        self.pending.extend_from_slice(chunk);
        if !self.has_started {
            let mark_len = match self.pending[..] {
                [0xef | 0xfe | 0xff] | [0xef, 0xbb] if !chunk.is_empty() => return (Vec::new(), Ok(())),
                [0xff, 0xfe, ..] => {
                    self.utf16 = Some(u16::from_le_bytes);
                    2
                }
                [0xfe, 0xff, ..] => {
                    self.utf16 = Some(u16::from_be_bytes);
                    2
                }
                _ if self.pending.starts_with(UTF8_MARK) => UTF8_MARK.len(),
                _ => 0,
            };
            self.pending.drain(..mark_len);
            self.has_started = true;
        }
        let Some(unit) = self.utf16 else {
            return (take(&mut self.pending), Ok(()));
        };
        let mut units: Vec<u16> = self.pending.as_chunks().0.iter().copied().map(unit).collect();
        // The first half of a surrogate pair waits for the second.
        units.pop_if(|last| (0xd800..0xdc00).contains(last));
        self.pending.drain(..units.len() * 2);
        let text: String = char::decode_utf16(units.iter().copied())
            .map_while(Result::ok)
            .collect();
        let is_valid =
            text.encode_utf16().count() == units.len() && (!chunk.is_empty() || self.pending.is_empty());
        (text.into_bytes(), is_valid.then_some(()).context(NotText::Utf16))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The bodies in each batch, and the error.
    fn parse(format: Format, input: impl Read) -> (Vec<Vec<Bytes>>, String) {
        let mut batches = Vec::new();
        let done = Parser::new(format, Rules::default()).run(input, |batch| {
            batches.push(batch.records.into_iter().map(|it| it.body).collect());
            ControlFlow::Continue(())
        });
        (
            batches,
            done.err().map(|error| format!("{error:#}")).unwrap_or_default(),
        )
    }

    #[test]
    fn batches_stay_within_both_limits() {
        let sizes = |text: String| {
            parse(Format::Lines, text.as_bytes())
                .0
                .iter()
                .map(Vec::len)
                .collect::<Vec<_>>()
        };
        assert_eq!(sizes("\n".repeat(2001)), [1000, 1000, 1]);
        assert_eq!(sizes("x".repeat(BATCH_METERED_BYTES_MAX - 8) + "\ny\n"), [1, 1]);
        assert!(sizes("x".repeat(BATCH_METERED_BYTES_MAX - 7)).is_empty());
    }

    #[test]
    fn a_truncated_file_fails_without_half_a_line() {
        let (batches, error) = parse(Format::Lines, Checked(b"a\nhalf".take(99)));
        assert_eq!(batches, [["a"]]);
        assert!(error.contains("truncated"), "{error}");
    }

    #[test]
    fn an_endless_line_is_refused() {
        for format in Format::value_variants() {
            assert!(parse(*format, io::repeat(b'x')).1.ends_with(TOO_LARGE));
        }
    }

    #[test]
    fn bytes_that_are_not_text_are_kept() {
        let input = &b"\xff\r\n\0\ra"[..];
        assert_eq!(parse(Format::Lines, input).0.concat(), [&b"\xff"[..], b"\0\ra"]);
        assert_eq!(parse(Format::Whole, input).0, [[input]]);
    }

    #[test]
    fn invalid_utf16_keeps_the_lines_before_it() {
        for input in [&b"\xff\xfea\0\n\0b\0\0\xdc\n\0"[..], b"\xff\xfea\0\n\0b\0c"] {
            let (batches, error) = parse(Format::Lines, input);
            assert_eq!(batches, [["a"]]);
            assert!(error.starts_with("line 2: "), "{error}");
        }
    }

    #[test]
    fn an_invalid_line_is_named_and_ends_the_input() {
        for bad in [
            r#"{"level":"info"}"#,
            r#"{"body":{}}"#,
            "[1,2]",
            r#"{"body":"!","encoding":"base64"}"#,
            r#"{"headers":[["","close"]]}"#,
            r#"{"headers":[["","fence"]]}"#,
        ] {
            let (batches, error) = parse(
                Format::Json,
                format!("{{\"body\":\"a\"}}\n\n{bad}\n{{}}").as_bytes(),
            );
            assert_eq!(batches, [["a"]], "{bad}");
            assert!(error.starts_with("line 3: "), "{error}");
        }
    }

    proptest! {
        #[test]
        fn lines_survive_any_encoding_and_any_cut(
            lines in prop::collection::vec("[aé😀\u{a0a} ]{0,3}", 0..4), end in "\r?\n", cut: prop::sample::Index,
        ) {
            let text: String = lines.iter().map(|line| format!("{line}{end}")).collect();
            let marked = format!("\u{feff}{text}");
            let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();
            for file in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), marked.clone().into(), text.into()] {
                let (first, second) = file.split_at(cut.index(file.len() + 1));
                let (batches, error) = parse(Format::Lines, first.chain(second));
                prop_assert_eq!(error, "");
                prop_assert_eq!(&batches.concat(), &lines);
            }
        }
    }
}
