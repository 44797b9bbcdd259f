//! What a store's URL and the environment say.

use std::collections::BTreeMap;
use std::str::FromStr;

use millrace_api::text;
use object_store::ClientConfigKey;
use object_store::aws::Checksum;
use url::Url;

use super::{StoreError, transport};

/// Options of the stores' clients that are on or off, without their prefix.
const SWITCHES: [&str; 6] = [
    "disable_bulk_delete",
    "disable_tagging",
    "imdsv1_fallback",
    "s3_express",
    "unsigned_payload",
    "virtual_hosted_style_request",
];

/// The settings of one store by their lower-case names. An empty value counts as none: Compose and systemd write one for
/// a variable that should not be set.
pub(super) struct Settings {
    /// Whether the store lists keys in byte order, if the URL says so.
    pub list_ordered: Option<bool>,
    /// Whether this process has the prefix to itself, and needs no conditions.
    pub exclusive: bool,
    env: BTreeMap<String, String>,
    url: Vec<(String, String)>,
}

impl Settings {
    pub fn new(url: &Url, env: &BTreeMap<String, String>) -> Result<Self, StoreError> {
        let mut settings = Self {
            list_ordered: None,
            exclusive: false,
            env: BTreeMap::new(),
            url: Vec::new(),
        };
        for (name, value) in env {
            let value = text::trim(value);
            if !value.is_empty() {
                settings.env.insert(name.to_ascii_lowercase(), value.to_owned());
            }
        }
        for (name, value) in url.query_pairs() {
            match &*name {
                "list_ordered" => settings.list_ordered = switch(&name, &value)?,
                "exclusive" => settings.exclusive = switch(&name, &value)?.unwrap_or(false),
                _ => settings.url.push((name.to_ascii_lowercase(), value.into_owned())),
            }
        }
        Ok(settings)
    }

    /// A variable that the client does not know by itself, by its lower-case name.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.env.get(name).map(String::as_str)
    }

    /// A setting in the URL, by its lower-case name.
    pub fn in_url(&self, name: &str) -> Option<&str> {
        let found = self.url.iter().rfind(|(key, _)| key == name);
        found
            .map(|(_, value)| value.as_str())
            .filter(|value| !value.is_empty())
    }

    /// Every setting that a store knows, in the order in which they are to be applied: what the URL says wins. Variables
    /// of the store begin with `prefix`. An unknown name in the URL is an error, in the environment it is somebody
    /// else's.
    pub fn known<K: FromStr>(&self, prefix: &str) -> Result<Vec<(K, String)>, StoreError> {
        let variables = self.env.iter().filter(|(name, _)| name.starts_with(prefix));
        let mut known: Vec<_> = variables
            .filter(|(name, value)| !is_foreign(name, prefix, value))
            .filter_map(|(name, value)| Some((name.parse().ok()?, value.clone())))
            .collect();
        for (name, value) in &self.url {
            let key = name.parse().map_err(|_| {
                // With a mistyped `=`, the value follows, which may be a secret.
                let name = name
                    .split(|it: char| !it.is_ascii_alphanumeric() && !"_-".contains(it))
                    .next();
                StoreError::Invalid(format!(
                    "the store's URL has an unknown setting {:?}",
                    name.unwrap_or("")
                ))
            })?;
            if !value.is_empty() {
                known.push((key, value.clone()));
            }
        }
        Ok(known)
    }
}

/// Whether a variable has the name of an option, but a value for another program: `AWS_TIMEOUT=30`. Proxies, credentials
/// and encryption are never bypassed for this reason.
fn is_foreign(name: &str, prefix: &str, value: &str) -> bool {
    let option = name.strip_prefix(prefix).unwrap_or(name);
    let is_switch = switch(name, value).is_ok();
    let is_valid = match option {
        "checksum_algorithm" => value.parse::<Checksum>().is_ok(),
        "request_payer" => is_switch || value.eq_ignore_ascii_case("requester"),
        _ if SWITCHES.contains(&option) => is_switch,
        _ if option.starts_with("proxy_") => true,
        _ => match option.parse::<ClientConfigKey>() {
            Ok(option) => transport::accepts(option, value),
            Err(_) => true,
        },
    };
    if !is_valid {
        let is_duration = option.ends_with("timeout") || option.ends_with("interval");
        let hint = if is_duration {
            "; a duration needs a unit, such as 30s"
        } else {
            ""
        };
        tracing::warn!(
            variable = name.to_ascii_uppercase(),
            "ignoring an environment variable whose value the store's client does not support{hint}"
        );
    }
    !is_valid
}

/// What a setting is among those that a store knows: the last value wins, as in the store's client.
pub(super) fn last<K: PartialEq>(known: &[(K, String)], wanted: K) -> Option<&str> {
    let found = known.iter().rfind(|(key, _)| *key == wanted);
    found.map(|(_, value)| value.as_str())
}

/// Whether a value switches something on, in one of the forms that the stores' clients take.
pub(super) fn is_on(value: &str) -> bool {
    matches!(
        value.to_ascii_lowercase().as_str(),
        "1" | "true" | "on" | "yes" | "y"
    )
}

/// A setting of our own that is on or off.
fn switch(name: &str, value: &str) -> Result<Option<bool>, StoreError> {
    match value.to_ascii_lowercase().as_str() {
        "" => Ok(None),
        on if is_on(on) => Ok(Some(true)),
        "0" | "false" | "off" | "no" | "n" => Ok(Some(false)),
        _ => Err(StoreError::Invalid(format!(
            "{name} in the store's URL must be true or false"
        ))),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use object_store::aws::AmazonS3ConfigKey;

    use super::*;

    /// The settings of a URL among these variables.
    pub fn settings(url: &str, env: &[(&str, &str)]) -> Settings {
        let env = env
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Settings::new(&Url::parse(url).expect("a URL"), &env.collect()).expect("good settings")
    }

    #[test]
    fn an_empty_value_is_none_and_the_url_wins() {
        let env = [
            ("AWS_ACCESS_KEY_ID", ""),
            ("AWS_SECRET_ACCESS_KEY", " \r\n"),
            ("AWS_REGION", "eu-west-1\n"),
            ("AWS_PAGER", "less"),
            ("REGION", "mars"),
        ];
        let known = |url| settings(url, &env).known::<AmazonS3ConfigKey>("aws_").unwrap();
        let region = |region: &str| (AmazonS3ConfigKey::Region, region.to_owned());
        assert_eq!(known("s3://bucket"), [region("eu-west-1")]);
        assert_eq!(known("s3://bucket?region=&token="), [region("eu-west-1")]);
        assert_eq!(
            known("s3://bucket?region=eu-north-1"),
            [region("eu-west-1"), region("eu-north-1")]
        );
        let unknown = settings("s3://bucket?unknown=", &env).known::<AmazonS3ConfigKey>("aws_");
        assert!(matches!(unknown, Err(StoreError::Invalid(why)) if why.contains("unknown")));
    }

    #[test]
    fn a_switch_is_on_or_off() {
        let ordered = |value| switch("list_ordered", value);
        assert_eq!(ordered("true"), Ok(Some(true)));
        assert_eq!(ordered("false"), Ok(Some(false)));
        assert_eq!(ordered(""), Ok(None));
        assert!(ordered("perhaps").is_err());
    }
}
