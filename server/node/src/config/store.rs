//! What a store's URL may say where.

use millrace_wal::zone::is_exclusive;

use super::{ConfigError, ExpressConfig, ExpressZone};

/// Refuses a store without conditions in a cluster: they are what keeps its nodes apart.
pub(super) fn check_shared(store: Option<&str>, express: Option<&ExpressConfig>) -> Result<(), ConfigError> {
    let zones = express.iter().flat_map(|express| &express.zones);
    let zones = zones.filter_map(|zone| match zone {
        ExpressZone::Url(url) => Some(url.as_str()),
        ExpressZone::Disk(_) => None,
    });
    if store.into_iter().chain(zones).any(is_exclusive) {
        Err(ConfigError::Invalid(
            "exclusive=true is only for a standalone node: a cluster needs conditional writes to fence its \
             nodes. Use a store that supports conditional creates"
                .into(),
        ))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{NodeConfig, Settings};

    #[test]
    fn a_store_without_conditions_is_for_a_node_that_is_alone() {
        let alone = |store: &str| Settings {
            store: Some(store.into()),
            ..Settings::default()
        };
        let member = |store| Settings {
            node_id: Some(1),
            cluster_addr: Some(([127, 0, 0, 1], 7002).into()),
            cluster_plain: Some(true),
            ..alone(store)
        };
        let garage = "s3://bucket?endpoint=http://127.0.0.1:9&exclusive=true";
        assert!(NodeConfig::resolve(alone(garage)).is_ok());
        assert!(NodeConfig::resolve(member("s3://bucket?region=x")).is_ok());
        let in_express = Settings {
            express: Some(format!("file:///a,file:///b,{garage}")),
            ..member("s3://bucket?region=x")
        };
        for refused in [member(garage), in_express] {
            let error = NodeConfig::resolve(refused).unwrap_err().to_string();
            assert!(error.contains("exclusive=true"), "{error}");
        }
    }
}
