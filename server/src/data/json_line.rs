//! One record as a line of JSON: what `read --json` writes and `append --json` reads.

use std::borrow::Cow;

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_api::printable;
use millrace_api::proto::{AppendRecord, Header, SequencedRecord};
use serde::{Deserialize, Serialize};

const EXPECTED: &str =
    r#"expected a record such as {"body":"text"}; to store each line as it is, use --format lines"#;

/// Unknown fields are refused, or an application's own JSON would become empty records.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    /// Only from `read --prefix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<Cow<'a, str>>,
    seq_num: Option<u64>,
    timestamp: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    #[serde(default)]
    body: Cow<'a, str>,
    /// Of the headers and the body. `None` for text.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<Encoding>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Base64,
}

/// Without the line break.
pub fn write(record: &SequencedRecord, stream: Option<&str>) -> String {
    let headers = record.headers.iter();
    let mut parts = headers
        .clone()
        .flat_map(|it| [&it.name, &it.value])
        .chain([&record.body]);
    let encoding = parts
        .any(|part| str::from_utf8(part).is_err())
        .then_some(Encoding::Base64);
    let encode = |bytes| match encoding {
        None => String::from_utf8_lossy(bytes),
        Some(Encoding::Base64) => STANDARD.encode(bytes).into(),
    };
    let line = Line {
        stream: stream.map(Cow::from),
        seq_num: Some(record.seq_num),
        timestamp: Some(record.timestamp),
        headers: headers.map(|it| (encode(&it.name), encode(&it.value))).collect(),
        body: encode(&record.body),
        encoding,
    };
    printable::json(&serde_json::to_string(&line).expect("numbers and text are valid JSON"))
}

/// The record, and the sequence number that it had.
pub fn parse(text: &[u8]) -> Result<(AppendRecord, Option<u64>)> {
    let text = str::from_utf8(text)
        .ok()
        .context("not UTF-8; save the file as UTF-8")?;
    let text = millrace_api::text::trim(text);
    ensure!(text.starts_with('{'), EXPECTED);
    let line: Line<'_> = serde_json::from_str(text).map_err(|error| {
        let why = printable::shortened(error.to_string()).replace(" at line 1 column ", " at column ");
        anyhow!("{why}: {EXPECTED}")
    })?;
    ensure!(line.stream.is_none() || line.seq_num.is_some(), EXPECTED);
    ensure!(
        line.stream.is_none() || line.headers.iter().all(|(name, _)| !name.is_empty()),
        "this command belongs to one of several streams; leave out --commands when reading with --prefix"
    );
    let decode = |text: Cow<'_, str>| -> Result<Bytes> {
        Ok(match line.encoding {
            None => text.into_owned().into(),
            Some(Encoding::Base64) => STANDARD.decode(&*text).context("invalid base64")?.into(),
        })
    };
    let headers = line.headers.into_iter().map(|(name, value)| {
        Ok(Header {
            name: decode(name)?,
            value: decode(value)?,
        })
    });
    let record = AppendRecord {
        timestamp: line.timestamp,
        headers: headers.collect::<Result<_>>()?,
        body: decode(line.body)?,
    };
    Ok((record, line.seq_num))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn bytes() -> impl Strategy<Value = Bytes> {
        prop_oneof![5 => "(?s).{0,8}".prop_map(Bytes::from), 1 => vec(any::<u8>(), 0..8).prop_map(Bytes::from)]
    }

    proptest! {
        #[test]
        fn any_record_survives_its_line(timestamp: u64, body in bytes(), headers in vec((bytes(), bytes()), 0..3)) {
            let headers: Vec<_> = headers.into_iter().map(|(name, value)| Header { name, value }).collect();
            let line = write(&SequencedRecord { seq_num: 7, timestamp, headers: headers.clone(), body: body.clone() }, None);
            prop_assert!(!line.contains(char::is_control));
            prop_assert_eq!(parse(line.as_bytes()).unwrap().0, AppendRecord { timestamp: Some(timestamp), headers, body });
        }
    }
}
