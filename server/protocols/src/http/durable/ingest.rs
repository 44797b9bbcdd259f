//! Options of `POST` for log shippers, which can set a URL but know nothing of the protocol. Without them it is unchanged.

use axum::extract::Query;
use axum::http::Uri;
use bytes::Bytes;
use millrace_server_service::operations::durable::DurableError;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::web::failure::Failure;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Options {
    /// Creates a missing stream, as a `PUT` with the same headers would.
    pub create_stream: bool,
    /// The body has one JSON message on each line, whatever its `Content-Type` is.
    pub json_lines: bool,
}

impl Options {
    pub fn of(uri: &Uri) -> Result<Self, Failure> {
        match uri.query() {
            None => Ok(Self::default()),
            Some(_) => Query::try_from_uri(uri)
                .map(|Query(it)| it)
                .map_err(|error| Failure::bad_query(error.body_text())),
        }
    }
}

/// Joins the lines into a JSON array, and skips blank ones.
pub(super) fn json_array(lines: &[u8]) -> Result<Bytes, DurableError> {
    let mut array = Vec::with_capacity(lines.len() + 2);
    array.push(b'[');
    let lines = lines.strip_prefix("\u{feff}".as_bytes()).unwrap_or(lines);
    for (index, line) in lines.split(|it| *it == b'\n').map(<[u8]>::trim_ascii).enumerate() {
        if line.is_empty() {
            continue;
        }
        if let Err(error) = serde_json::from_slice::<IgnoredAny>(line) {
            let (number, column) = (index + 1, error.column());
            let why = format!("line {number} of the body is not one JSON value (at column {column})");
            return Err(DurableError::BadRequest(why));
        }
        if array.len() > 1 {
            array.push(b',');
        }
        array.extend_from_slice(line);
    }
    if array.len() == 1 {
        return Err(DurableError::BadRequest("the body has only blank lines".into()));
    }
    array.push(b']');
    Ok(array.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_one_message_also_if_it_is_an_array() {
        let array = json_array("\u{feff}{\"a\": 1}\r\n\n  \n[2, 3]\n\"x\\n\"".as_bytes()).unwrap();
        assert_eq!(array, r#"[{"a": 1},[2, 3],"x\n"]"#);
    }

    #[test]
    fn a_body_of_blank_lines_is_malformed() {
        assert!(matches!(json_array(b"\n \r\n"), Err(DurableError::BadRequest(_))));
    }

    #[test]
    fn a_line_that_is_not_one_value_is_named() {
        for body in ["1\n\n2,3", "1\n\n[2\n3]", "1\n\n2],[3", "1\n\ntext"] {
            let refused = json_array(body.as_bytes());
            assert!(
                matches!(refused, Err(DurableError::BadRequest(why)) if why.starts_with("line 3 ")),
                "{body}"
            );
        }
    }
}
