//! Settings that say nothing without another one, and that somebody gave by flag or environment all the same.
//!
//! The other one may come from any source, the file included. In a file such a setting is passed over.

use super::{AuthMode, Balance, Role, Settings};

impl Settings {
    /// What is missing to these settings, if they are given and `all` is what they come to with the file.
    pub fn lack(&self, all: &Settings) -> Option<String> {
        if let Some(why) = super::cache::unused(self, all) {
            return Some(why);
        }
        if self.tls_self == Some(true) && (self.tls_cert.is_some() || self.tls_key.is_some()) {
            return Some("--tls-self cannot be combined with --tls-cert or --tls-key".into());
        }
        let tls =
            all.cluster_tls_ca.is_some() && all.cluster_tls_cert.is_some() && all.cluster_tls_key.is_some();
        let cluster = (all.cluster_addr.is_some(), "--cluster-addr");
        let express = (all.express.is_some(), "--express");
        let backup = (all.backup.is_some(), "--backup");
        let tokens = (all.auth == Some(AuthMode::Tokens), "--auth tokens");
        let tls = (
            tls,
            "all three of --cluster-tls-ca, --cluster-tls-cert and --cluster-tls-key",
        );
        let needs = [
            ("node-id", self.node_id.is_some(), cluster),
            ("cluster", self.cluster.is_some(), cluster),
            ("peers", self.peers.is_some(), cluster),
            ("cluster-advertise", self.cluster_advertise.is_some(), cluster),
            ("forward-addr", self.forward_addr.is_some(), cluster),
            ("forward-advertise", self.forward_advertise.is_some(), cluster),
            ("role", self.role.is_some_and(Role::is_transient), cluster),
            (
                "balance",
                self.balance.is_some_and(|mode| mode != Balance::Off),
                cluster,
            ),
            ("balance-interval", self.balance_interval.is_some(), cluster),
            ("channel-load", self.channel_load.is_some(), cluster),
            ("channels-max", self.channels_max.is_some(), cluster),
            ("channels-in-use-min", self.channels_in_use_min.is_some(), cluster),
            ("scale-down-after", self.scale_down_after.is_some(), cluster),
            (
                "cluster-addr",
                self.cluster_addr.is_some(),
                (
                    all.node_id.is_some() || all.role.is_some_and(Role::is_transient),
                    "--node-id",
                ),
            ),
            ("cluster-tls-ca", self.cluster_tls_ca.is_some(), tls),
            ("cluster-tls-cert", self.cluster_tls_cert.is_some(), tls),
            ("cluster-tls-key", self.cluster_tls_key.is_some(), tls),
            ("express-near", self.express_near.is_some(), express),
            ("express-replace", self.express_replace.is_some(), express),
            ("express-linger", self.express_linger.is_some(), express),
            ("backup-every", self.backup_every.is_some(), backup),
            ("backup-keep", self.backup_keep.is_some(), backup),
            ("backup-verify-every", self.backup_verify_every.is_some(), backup),
            ("root-token-file", self.root_token_file.is_some(), tokens),
            ("root-token", self.root_token.is_some(), tokens),
            ("auth-grace", self.auth_grace.is_some(), tokens),
            ("auth-metrics", self.auth_metrics == Some(true), tokens),
            (
                "tls-cert",
                self.tls_cert.is_some(),
                (all.tls_key.is_some(), "--tls-key"),
            ),
            (
                "tls-key",
                self.tls_key.is_some(),
                (all.tls_cert.is_some(), "--tls-cert"),
            ),
        ];
        let alone = needs.into_iter().find(|(_, given, (there, _))| *given && !there);
        alone.map(|(name, _, (_, needed))| {
            format!("--{name} requires {needed} (as a flag, environment variable or config file key)")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_given_may_need_what_is_in_the_file() {
        let given = Settings {
            node_id: Some(4),
            ..Settings::default()
        };
        let file: Settings = toml::from_str("cluster-addr = '127.0.0.1:7001'").unwrap();
        let all = given.clone().over(file);
        assert_eq!(given.lack(&all), None);
        let why = given.lack(&given).unwrap();
        assert!(why.contains("--node-id requires --cluster-addr"), "{why}");
    }

    #[test]
    fn a_file_may_say_more_than_is_needed() {
        let file: Settings = toml::from_str("cluster = 'eu'\nexpress-near = 2").unwrap();
        assert_eq!(Settings::default().lack(&file), None);
        assert!(file.lack(&file).is_some());
    }

    #[test]
    fn a_switch_that_is_off_needs_nothing_and_conflicts_with_nothing() {
        let lack = |text: &str| {
            let given: Settings = toml::from_str(text).unwrap();
            given.lack(&given)
        };
        let files = "tls-cert = 'cert.pem'\ntls-key = 'key.pem'";
        let off = "tls-self = false\nauth-metrics = false\nbalance = 'off'\nrole = 'node'";
        assert_eq!(lack(&format!("{files}\n{off}")), None);
        assert!(lack(&format!("{files}\ntls-self = true")).is_some());
    }
}
