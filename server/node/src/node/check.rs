//! What can be said of a node's settings without starting it.

use millrace_server_base::env::Env;
use millrace_server_base::limits;
use millrace_server_base::tls;
use millrace_server_base::traces;
use millrace_server_cluster::identity;
use millrace_server_service::auth::root;
use millrace_server_service::traffic::access_log;
use millrace_server_stores::redacted;
use millrace_server_stores::standard::StoreError;
use millrace_wal::Use;

use super::NodeError;
use super::access::AccessError;
use crate::config::{AuthConfig, ConfigError, ExpressZone, NodeConfig, RootToken};
use crate::node::init_file::Declaration;

/// Reads the files that the settings name, and the URLs of stores. Starts, writes and asks nothing.
///
/// # Errors
///
/// The first thing that would end a start, or an entry of the limits file that matches nothing.
pub fn check(config: &NodeConfig, env: &Env) -> Result<(), NodeError> {
    check_files(config, env)?;
    if let Some(path) = &config.limits {
        limits::check(path).map_err(NodeError::Limits)?;
    }
    if let Some(path) = &config.access_log {
        access_log::check(path, config.data_dir.as_deref()).map_err(NodeError::AccessLog)?;
    }
    if let Some(config) = &config.traces {
        traces::check(config).map_err(|error| NodeError::Traces(error.to_string()))?;
    }
    let zones = config.express.iter().flat_map(|express| &express.zones);
    let of_zones = zones.filter_map(|zone| match zone {
        ExpressZone::Url(url) => Some(url),
        ExpressZone::Disk(_) => None,
    });
    for url in config.store.iter().chain(of_zones) {
        // Opening a directory would create it.
        let checked = if url.starts_with("file:") {
            check_directory_url(url)
        } else {
            env.stores.open(url).map(drop).map_err(|error| error.to_string())
        };
        checked.map_err(|cause| StoreError::Unusable {
            url: redacted(url),
            cause,
        })?;
    }
    if let Some(schedule) = config.backup.as_ref().filter(|it| !it.url.starts_with("file:")) {
        let opened = env.stores.open_backup(&schedule.url, Use::Together);
        opened.map_err(|error| ConfigError::Invalid(format!("invalid backup setting: {error}")))?;
    }
    Ok(())
}

fn check_directory_url(url: &str) -> Result<(), String> {
    let path = url::Url::parse(url).ok().and_then(|url| url.to_file_path().ok());
    path.map(drop)
        .ok_or_else(|| "file:// requires an absolute path: file:///directory".into())
}

/// Certificates, keys, the root token and the init file: what is wrong with them is said before anything is begun.
pub(super) fn check_files(config: &NodeConfig, env: &Env) -> Result<(), NodeError> {
    if let Some(ca) = &config.locations.ca {
        millrace_server_service::clusters::connector(Some(ca.clone()))
            .map_err(|error| crate::config::ConfigError::Invalid(error.to_string()))?;
    }
    tls::acceptor(&config.tls)?;
    if !config.is_cache() {
        config
            .own_places()
            .check_permanent()
            .map_err(ConfigError::Invalid)?;
    }
    if let Some(cluster) = &config.cluster {
        identity::check(cluster, env.now_ms())?;
    }
    if let Some(path) = &config.init_file {
        Declaration::read(path)?;
    }
    if let AuthConfig::Tokens {
        root_token: RootToken::File(path),
        ..
    } = &config.auth
    {
        root::read(path).map_err(AccessError::from)?;
    }
    if let Some(path) = &config.limits {
        limits::read(path).map_err(NodeError::Limits)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn refusal(settings: &str) -> Option<String> {
        let settings: Settings = toml::from_str(settings).unwrap();
        let config = NodeConfig::resolve(settings).unwrap();
        check(&config, &Env::system())
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn files_and_urls_are_looked_at_and_nothing_is_made() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let basic = format!("data-dir = '{}'\n", data.display());
        assert_eq!(refusal(&basic), None);
        assert!(!data.exists(), "nothing was written");

        let bad = dir.path().join("init.toml");
        std::fs::write(&bad, "[[basins").unwrap();
        let why = refusal(&format!("{basic}init-file = '{}'", bad.display())).unwrap();
        assert!(why.contains("init.toml"), "{why}");
        let why = refusal(&format!(
            "{basic}tls-cert = '/absent.pem'\ntls-key = '/absent.key'"
        ))
        .unwrap();
        assert!(why.contains("/absent.pem"), "{why}");
        let why = refusal(&format!("{basic}store = 'ftp://host/dir'")).unwrap();
        assert!(why.contains("ftp://host/dir"), "{why}");
        let why = refusal(&format!("{basic}store = 'file://relative/dir'")).unwrap();
        assert!(why.contains("absolute path"), "{why}");

        let limits = dir.path().join("limits.toml");
        std::fs::write(&limits, "[basins.'*-prod']").unwrap();
        let why = refusal(&format!("{basic}limits = '{}'", limits.display())).unwrap();
        assert!(why.contains("*-prod"), "{why}");
    }
}
