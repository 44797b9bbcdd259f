//! Where a node keeps its metadata, and the settings that cannot work with the metadata in the store.

use millrace_wal::zone::is_exclusive;
use serde::Deserialize;

use super::{AuthMode, ConfigError, NO_STORE, Settings};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MetadataMode {
    /// In the data directory
    #[default]
    Disk,
    /// In the store, next to the records; only for a standalone node
    Store,
}

pub(super) fn resolve(settings: &Settings) -> Result<MetadataMode, ConfigError> {
    let mode = settings.metadata.unwrap_or_default();
    match conflict(settings) {
        Some(why) if mode == MetadataMode::Store => {
            Err(ConfigError::Invalid(format!("metadata = store {why}")))
        }
        _ => Ok(mode),
    }
}

/// Why the metadata cannot be in the store with these settings.
fn conflict(settings: &Settings) -> Option<&'static str> {
    if settings.cluster_addr.is_some() {
        return Some(
            "is only for a standalone node, but cluster-addr is set: remove the cluster settings, or use \
             metadata = disk",
        );
    }
    if settings.express.is_some() {
        return Some("cannot be combined with express: remove express, or use metadata = disk");
    }
    let Some(store) = settings.store.as_deref().filter(|store| *store != NO_STORE) else {
        return Some("requires a store: set --store to a URL such as s3://BUCKET/PREFIX");
    };
    if is_exclusive(store) {
        return Some(
            "cannot be combined with exclusive=true in the store URL: only conditional writes keep an earlier \
             process out. Use a store that supports them, or metadata = disk",
        );
    }
    let has_root_token = settings.root_token.is_some() || settings.root_token_file.is_some();
    if settings.auth == Some(AuthMode::Tokens) && !has_root_token && settings.data_dir.is_none() {
        return Some(
            "with auth = tokens requires a root token, because there is no data directory to write a generated \
             one to: set MILLRACE_ROOT_TOKEN or --root-token-file",
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::NodeConfig;

    const STORE: &str = "store = 's3://bucket/prefix'";

    fn in_store(settings: &str) -> Result<NodeConfig, String> {
        let settings = toml::from_str(&format!("metadata = 'store'\n{settings}")).unwrap();
        NodeConfig::resolve(settings).map_err(|error| error.to_string())
    }

    #[test]
    fn only_metadata_on_disk_has_a_default_data_directory() {
        let on_disk = NodeConfig::resolve(toml::from_str(STORE).unwrap()).unwrap();
        assert!(on_disk.data_dir.unwrap().ends_with("millrace-data"));
        assert_eq!(in_store(STORE).unwrap().data_dir, None);
        let cached = in_store(&format!("{STORE}\ndata-dir = '/cache'")).unwrap();
        assert_eq!(cached.data_dir, Some("/cache".into()));
    }

    #[test]
    fn settings_that_cannot_work_are_refused_by_name() {
        for (settings, expected) in [
            (String::new(), "--store"),
            ("data-dir = '/cache'".to_owned(), "--store"),
            ("store = 'none'".to_owned(), "--store"),
            (
                "store = 's3://bucket?exclusive=true'".to_owned(),
                "exclusive=true",
            ),
            (
                format!("{STORE}\ncluster-addr = '127.0.0.1:9080'"),
                "cluster-addr",
            ),
            (
                format!("{STORE}\nexpress = 'memory://,memory://,memory://'"),
                "express",
            ),
            (format!("{STORE}\nauth = 'tokens'"), "MILLRACE_ROOT_TOKEN"),
        ] {
            let why = in_store(&settings).unwrap_err();
            assert!(
                why.starts_with("metadata = store") && why.contains(expected),
                "{why}"
            );
        }
    }

    #[test]
    fn tokens_work_with_any_place_for_the_root_token() {
        let given = format!("root-token = '{}'", "x".repeat(32));
        for place in [given.as_str(), "root-token-file = 'root'", "data-dir = '/cache'"] {
            in_store(&format!("{STORE}\nauth = 'tokens'\n{place}")).unwrap();
        }
    }
}
