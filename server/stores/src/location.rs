//! Where a replica store is, in the form that the metadata records: a URL that holds no credentials.

use std::fmt;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_server_base::config::ExpressZone;
use url::Url;

const DISK: &str = "disk://";
const LEN_MAX: usize = 1024;

/// Options whose values are not secret. Any other may be, so it is never recorded.
const PUBLIC_OPTIONS: [&str; 12] = [
    "account_name",
    "allow_http",
    "base_url",
    "checksum_algorithm",
    "disable_bulk_delete",
    "endpoint",
    "list_ordered",
    "region",
    "s3_express",
    "shape",
    "unsigned_payload",
    "virtual_hosted_style_request",
];
/// Options that tell buckets of the same name apart, without the prefixes of their aliases.
const ADDRESS_OPTIONS: [&str; 4] = ["account_name", "base_url", "endpoint", "endpoint_url"];

/// A store's URL or `disk://NODE`, safe to record and to show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location(ExpressZone);

/// Why a text is no location. It never repeats a value, which may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    #[error("invalid URL: {0}; expected disk://NODE, file:///DIR or a bucket such as s3://BUCKET/PREFIX")]
    Invalid(String),
    #[error("memory:// cannot replace a zone: its contents end with the process")]
    InMemory,
    #[error(
        "the URL is recorded in the metadata, so it must not contain credentials, and only these options: {}. \
         Give the nodes credentials and other options in their environment, or list the complete URL in their \
         express setting and omit them here",
        PUBLIC_OPTIONS.join(", ")
    )]
    MayBeSecret,
}

impl Location {
    pub fn parse(text: &str) -> Result<Self, LocationError> {
        let invalid = |why: &str| LocationError::Invalid(why.to_owned());
        if text.len() > LEN_MAX {
            return Err(invalid(&format!("it is longer than {LEN_MAX} bytes")));
        }
        let url = Url::parse(text).map_err(|error| invalid(&error.to_string()))?;
        match url.scheme() {
            "disk" => {
                let node = disk(url.as_str()).ok_or_else(|| invalid("a disk needs a node ID"))?;
                Ok(Self(ExpressZone::Disk(node)))
            }
            "memory" => Err(LocationError::InMemory),
            _ if may_be_secret(&url) => Err(LocationError::MayBeSecret),
            _ => Ok(Self(ExpressZone::Url(url.into()))),
        }
    }

    /// The node whose disk it is.
    pub fn node(&self) -> Option<NodeId> {
        match self.0 {
            ExpressZone::Disk(node) => Some(node),
            ExpressZone::Url(_) => None,
        }
    }

    /// How a node with this setting reaches the store. A setting for the same store is kept, for its credentials.
    pub(super) fn place(&self, setting: &ExpressZone) -> ExpressZone {
        either(setting, self.0.clone())
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            ExpressZone::Disk(node) => write!(f, "{DISK}{node}"),
            ExpressZone::Url(url) => f.write_str(url),
        }
    }
}

/// Where a zone is. A recorded location overrides the setting, unless both name the same store.
pub fn in_effect(setting: &ExpressZone, recorded: Option<&str>) -> ExpressZone {
    match recorded {
        Some(recorded) if !planted(Bug::LocationIgnored) => {
            let url = || ExpressZone::Url(recorded.to_owned());
            either(setting, disk(recorded).map_or_else(url, ExpressZone::Disk))
        }
        _ => setting.clone(),
    }
}

fn either(setting: &ExpressZone, recorded: ExpressZone) -> ExpressZone {
    if is_same_store(setting, &recorded) {
        setting.clone()
    } else {
        recorded
    }
}

/// Whether both have the same address. Credentials and other options may differ.
pub(super) fn is_same_store(a: &ExpressZone, b: &ExpressZone) -> bool {
    match (a, b) {
        (ExpressZone::Url(a), ExpressZone::Url(b)) => address(a).is_some_and(|a| Some(a) == address(b)),
        _ => a == b,
    }
}

/// Whether one store lies within the other, so that deleting or losing the outer one takes both.
pub(super) fn is_nested(a: &ExpressZone, b: &ExpressZone) -> bool {
    let (ExpressZone::Url(a), ExpressZone::Url(b)) = (a, b) else {
        return false;
    };
    address(a)
        .zip(address(b))
        .is_some_and(|(a, b)| a != b && (a.starts_with(&b) || b.starts_with(&a)))
}

/// The server and bucket, followed by the parts of the path.
fn address(url: &str) -> Option<Vec<String>> {
    let url = Url::parse(url).ok()?;
    let options = url.query_pairs().filter_map(|(name, value)| {
        let name = name.to_ascii_lowercase();
        let option = ADDRESS_OPTIONS.iter().find(|option| name.ends_with(**option))?;
        Some(format!("{option}={}", value.trim_end_matches('/')))
    });
    let mut options: Vec<String> = options.collect();
    options.sort();
    let mut parts = vec![
        url.scheme().to_owned(),
        url.authority().to_owned(),
        options.join("&"),
    ];
    parts.extend(
        url.path()
            .split('/')
            .filter(|part| !part.is_empty())
            .map(str::to_owned),
    );
    Some(parts)
}

fn disk(text: &str) -> Option<NodeId> {
    let node = text.strip_prefix(DISK)?.trim_end_matches('/');
    node.parse().ok().map(NodeId)
}

fn may_be_secret(url: &Url) -> bool {
    // A mistyped separator leaves the following options in a value, in the host or in the path.
    let has_options = |text: &str| text.contains(['?', '&', ';', '#', '@']);
    let is_private = |name: &str, value: &str| !PUBLIC_OPTIONS.contains(&name) || has_options(value);
    has_options(url.authority())
        || url.fragment().is_some()
        || (url.scheme() != "file" && has_options(url.path()))
        || url.query_pairs().any(|(name, value)| is_private(&name, &value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> ExpressZone {
        ExpressZone::Url(text.into())
    }

    #[test]
    fn a_location_reads_back_as_it_is_recorded() {
        for (text, recorded) in [
            ("disk://4/", "disk://4"),
            ("DISK://04", "disk://4"),
            ("file:///mnt/new zone", "file:///mnt/new%20zone"),
            (
                "s3://b/p?endpoint=http://127.0.0.1:9&region=x",
                "s3://b/p?endpoint=http://127.0.0.1:9&region=x",
            ),
        ] {
            let location = Location::parse(text).unwrap();
            assert_eq!(location.to_string(), recorded);
            assert_eq!(Location::parse(recorded).as_ref(), Ok(&location));
            assert_eq!(
                in_effect(&ExpressZone::Disk(NodeId(3)), Some(recorded)),
                location.0
            );
        }
        for text in [
            "",
            "4",
            "/mnt/new",
            "disk://",
            "disk://x",
            "disk://4?a=b",
            "memory://",
        ] {
            assert!(Location::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_url_that_may_hold_credentials_is_refused() {
        for text in [
            "s3://b/p?access_key_id=a&secret_access_key=HIDDEN",
            "s3://b/p?region=x&aws_session_token=HIDDEN",
            "s3://user:HIDDEN@b/p",
            "s3://b/p#HIDDEN",
            "s3://b/p?endpoint=http://user:HIDDEN@localhost:9",
            "az://c/p?endpoint=http://localhost:9/?sig=HIDDEN",
            "s3://b/p&secret_access_key=HIDDEN",
            "s3://b&secret_access_key=HIDDEN",
            "s3://b/p?region=x;secret_access_key=HIDDEN",
            "s3://b/p?HIDDEN",
        ] {
            assert_eq!(Location::parse(text), Err(LocationError::MayBeSecret), "{text}");
        }
    }

    #[test]
    fn the_setting_is_used_only_if_it_names_the_recorded_store() {
        let recorded = "s3://b/p?endpoint=http://127.0.0.1:9";
        let with_keys = url("s3://b/p/?secret_access_key=k&aws_endpoint=http://127.0.0.1:9/");
        assert_eq!(in_effect(&with_keys, Some(recorded)), with_keys);
        for other in [
            url("s3://b/p?secret_access_key=k&endpoint=http://127.0.0.1:10"),
            url("s3://b/p?secret_access_key=k"),
            url("s3://b/q?endpoint=http://127.0.0.1:9"),
            ExpressZone::Disk(NodeId(3)),
        ] {
            assert_eq!(in_effect(&other, Some(recorded)), url(recorded));
            assert_eq!(in_effect(&other, None), other);
        }
    }
}
