//! A client's settings from environment variables.

use std::env;

use millrace_api::text;

use crate::{Client, ClientBuilder, Error};

impl Client {
    /// Creates a client from the environment variables listed at [`ClientBuilder::from_env`].
    pub fn from_env() -> Result<Self, Error> {
        ClientBuilder::from_env()?.build()
    }
}

impl ClientBuilder {
    /// Returns a builder configured from these environment variables. Empty ones count as unset.
    ///
    /// | Variable | Meaning |
    /// |---|---|
    /// | `MILLRACE_ENDPOINTS` | URLs of nodes, separated by commas |
    /// | `S2_ACCOUNT_ENDPOINT` | Otherwise, one node. Without a scheme it is `https`, as in S2's SDKs |
    /// | `S2_ACCESS_TOKEN` | The access token; optional |
    ///
    /// # Errors
    /// [`Error::Invalid`] if no endpoint is set.
    pub fn from_env() -> Result<Self, Error> {
        let (endpoints, token) = settings(|name| Some(env::var_os(name)?.to_string_lossy().into_owned()))?;
        let builder = Self::default().endpoints(endpoints);
        Ok(match token {
            Some(token) => builder.access_token(token),
            None => builder,
        })
    }
}

/// The endpoints and the token.
fn settings(variable: impl Fn(&str) -> Option<String>) -> Result<(Vec<String>, Option<String>), Error> {
    let trimmed = |value: &str| Some(text::trim(value).to_owned()).filter(|value| !value.is_empty());
    let variable = |name| trimmed(&variable(name)?);
    let endpoints = match (variable("MILLRACE_ENDPOINTS"), variable("S2_ACCOUNT_ENDPOINT")) {
        (Some(list), _) => list.split(',').filter_map(trimmed).collect(),
        (None, Some(url)) if url.contains("://") => vec![url],
        (None, Some(host)) => vec![format!("https://{host}")],
        (None, None) => {
            return Err(Error::invalid(
                "no endpoint: set MILLRACE_ENDPOINTS or S2_ACCOUNT_ENDPOINT, for example to http://127.0.0.1:8080",
            ));
        }
    };
    Ok((endpoints, variable("S2_ACCESS_TOKEN")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(own: &str, s2: &str, token: &str) -> Result<(Vec<String>, Option<String>), Error> {
        settings(|name| match name {
            "MILLRACE_ENDPOINTS" => Some(own.into()),
            "S2_ACCOUNT_ENDPOINT" => Some(s2.into()),
            "S2_ACCESS_TOKEN" => Some(token.into()),
            _ => None,
        })
    }

    #[test]
    fn the_list_wins_and_empty_values_count_as_unset() {
        let (endpoints, token) = read("http://a:1, http://b:2,\r\n", "c", "secret\n").unwrap();
        assert_eq!(endpoints, ["http://a:1", "http://b:2"]);
        assert_eq!(token.as_deref(), Some("secret"));
        assert_eq!(
            read(" ", "http://c", "").unwrap(),
            (vec!["http://c".into()], None)
        );
        assert_eq!(read("", "c:443", "").unwrap().0, ["https://c:443"]);
        assert!(read("", "", "secret").is_err());
    }
}
