//! Settings that start a node, but leave it more open than its operator may expect.

use std::net::SocketAddr;

use millrace_server_base::limits;

use super::AccessError;
use crate::config::{NodeConfig, Origins, TlsConfig};

/// What `millrace server --check` prints. Reads the limits file.
pub fn warnings(config: &NodeConfig) -> Vec<String> {
    let mut warnings = warnings_for(config, config.auth.requires_tokens());
    if !config.may_create && !config.cluster.as_ref().is_some_and(|it| it.is_transient()) {
        warnings.push(AccessError::Unchosen(config.http_addr).to_string());
    }
    warnings
}

/// Logs the warnings at startup, when it is known whether the node has adopted its cluster's authentication.
pub(super) fn log(config: &NodeConfig, requires_tokens: bool) {
    tracing::info!("{}", config.memory_summary());
    for warning in warnings_for(config, requires_tokens) {
        tracing::warn!("{warning}");
    }
}

fn warnings_for(config: &NodeConfig, requires_tokens: bool) -> Vec<String> {
    let mut warnings = open_ports(config, requires_tokens);
    warnings.extend(config.memory.warnings.iter().cloned());
    if config.is_cache() {
        return warnings;
    }
    // An error has ended the start or the check by now.
    warnings.extend(config.own_places().check_permanent().unwrap_or_default());
    warnings.extend(backup_directory(config));
    warnings.extend(backup_history(config));
    warnings.extend(config.erasure_warning());
    if !requires_tokens {
        warnings.extend(unused_token_settings(config));
        warnings.extend(open_cors(config));
    }
    warnings
}

fn open_cors(config: &NodeConfig) -> Option<String> {
    (config.cors.origins == Origins::Any).then(|| {
        format!(
            "{} and cors-origins is *: any web page in a browser that can reach this node can read, \
             write and delete all data; list the origins, or set auth = tokens",
            auth_is_off(config)
        )
    })
}

fn backup_history(config: &NodeConfig) -> Option<String> {
    let schedule = config.backup.as_ref().filter(|it| it.keep < it.every)?;
    Some(format!(
        "backup-keep ({}) is shorter than backup-every ({}): each backup deletes all earlier ones. For a month, \
         write 30d",
        humantime::format_duration(schedule.keep),
        humantime::format_duration(schedule.every)
    ))
}

fn backup_directory(config: &NodeConfig) -> Option<String> {
    let schedule = config.backup.as_ref().filter(|_| config.cluster.is_some())?;
    schedule.url.starts_with("file:").then(|| {
        "backup is a directory, and each backup goes to the machine of the current leader: mount the same \
         shared file system there on every voter, or use a bucket"
            .to_owned()
    })
}

/// Ports that other hosts can reach, and what they can do there.
fn open_ports(config: &NodeConfig, requires_tokens: bool) -> Vec<String> {
    let is_public = |addr: &SocketAddr| !addr.ip().to_canonical().is_loopback();
    let mut warnings = Vec::new();
    let addr = config.http_addr;
    if is_public(&addr) && !config.is_cache() {
        if !requires_tokens {
            warnings.push(format!(
                "{}: anyone who can reach {addr} can read, write and delete all data; set auth = tokens to \
                 require access tokens",
                auth_is_off(config)
            ));
        } else if config.tls == TlsConfig::Off {
            warnings.push(format!(
                "access tokens are sent to {addr} without TLS: anyone on the network path can read and use \
                 them; set tls-cert and tls-key, unless a proxy terminates TLS and reaches this node over a \
                 private network"
            ));
        }
    }
    if let Some(cluster) = config.cluster.as_ref().filter(|cluster| cluster.tls.is_none()) {
        let mut addrs = vec![cluster.cluster_addr];
        addrs.extend((!config.is_cache()).then_some(cluster.forward_addr));
        warnings.extend(addrs.into_iter().filter(is_public).map(|addr| {
            format!(
                "cluster-plain disables TLS and authentication: anyone who can reach {addr} is trusted as a \
                 node or an operator, without a token"
            )
        }));
    }
    warnings
}

fn unused_token_settings(config: &NodeConfig) -> Option<String> {
    let mut names = config.token_settings.clone();
    // A file that cannot be read has ended the start or the check by now.
    let rules = config.limits.as_ref().and_then(|path| limits::read(path).ok());
    if rules.is_some_and(|rules| rules.has_tokens()) {
        names.push("[tokens] in the limits file");
    }
    (!names.is_empty()).then(|| {
        format!(
            "{}, so these settings have no effect: {}; set auth = tokens, or remove them",
            auth_is_off(config),
            names.join(", ")
        )
    })
}

/// A cluster node adopts its cluster's authentication, which its settings do not show.
fn auth_is_off(config: &NodeConfig) -> &'static str {
    match config.cluster {
        None => "authentication is off",
        Some(_) => "authentication is off (unless the cluster requires tokens)",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each warning contains its text, and there are no others.
    #[track_caller]
    fn assert_warns(settings: &str, expected: &[&str]) {
        let found = warnings(&NodeConfig::resolve(toml::from_str(settings).unwrap()).unwrap());
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (warning, text) in found.iter().zip(expected) {
            assert!(warning.contains(text), "{warning}");
        }
    }

    #[test]
    fn public_ports_need_tokens_and_tls() {
        let public = "no-cors = true\nhttp-addr = '10.0.0.1:80'\n";
        assert_warns(public, &["anyone who can reach 10.0.0.1:80"]);
        assert_warns(&format!("{public}auth = 'tokens'"), &["10.0.0.1:80 without TLS"]);
        assert_warns(&format!("{public}auth = 'tokens'\ntls-self = true"), &[]);
        assert_warns("auth = 'tokens'\nhttp-addr = '[::ffff:127.0.0.1]:80'", &[]);
        let cluster = "node-id = 1\npeers = '1=10.0.0.1:7000'\ncluster-addr = '10.0.0.1:7000'\n\
                       forward-addr = '10.0.0.1:7001'\ncluster-plain = true\n";
        assert_warns(&format!("{cluster}auth = 'tokens'"), &[":7000", ":7001"]);
        assert_warns(cluster, &[":7000", ":7001"]);
    }

    #[test]
    fn any_origin_needs_tokens_even_on_loopback() {
        assert_warns("", &[]);
        assert_warns("cors-origins = '*'", &["any web page"]);
        assert_warns("cors-origins = '*'\nauth = 'tokens'", &[]);
    }

    #[test]
    fn token_settings_need_auth() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("limits.toml");
        let limits = format!("no-cors = true\nlimits = '{}'\n", path.display());
        std::fs::write(&path, "[basins.'*']\nsessions = 1").unwrap();
        assert_warns(&format!("{limits}auth-metrics = false"), &[]);
        std::fs::write(&path, "[tokens.'*']\nsessions = 1").unwrap();
        let all = format!("{limits}root-token-file = 'root'\nauth-grace = '5s'\nauth-metrics = true\n");
        assert_warns(&all, &["root-token-file, auth-grace, auth-metrics, [tokens]"]);
        assert_warns(&format!("{all}auth = 'tokens'"), &[]);
    }

    #[test]
    fn a_node_that_adopted_tokens_is_warned_only_about_tls() {
        let config = NodeConfig::resolve(toml::from_str("http-addr = '10.0.0.1:80'").unwrap()).unwrap();
        let found = warnings_for(&config, true);
        assert!(
            matches!(&found[..], [only] if only.contains("without TLS")),
            "{found:?}"
        );
    }
}
