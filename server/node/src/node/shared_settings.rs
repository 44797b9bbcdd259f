//! This node's values of the [settings that the voters compare](millrace_server_base::shared_settings).

use std::time::Duration;

use async_trait::async_trait;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::config::ExpressZone;
use millrace_server_base::patience::retry;
use millrace_server_base::shared_settings::{Setting, SharedSettings, UNSET, digest, millis};
use millrace_server_maintenance::runner::{BackgroundTask, Round, RoundResult};
use tokio::time::sleep;

use super::Components;
use crate::config::NodeConfig;

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn new(config: &NodeConfig, init_text: Option<&str>, meta: Meta) -> SharedSettings {
    let (cluster, backup) = (config.cluster.as_ref(), config.backup.as_ref());
    SharedSettings::new(meta, cluster.is_some(), |setting| match setting {
        Setting::BackupKeep => backup.map(|schedule| millis(schedule.keep)),
        Setting::AuditRetention => config.audit_retention.map(millis),
        Setting::EraseWithin => Some(millis(config.erasure().within)),
        Setting::InitFile => init_text.map(|text| digest(text.as_bytes())),
        Setting::DeletionGrace => Some(millis(config.deletion_grace)),
        Setting::ReaderGrace => Some(millis(config.trims.readers)),
        Setting::TrimGrace => Some(millis(config.trims.own_batch)),
        Setting::Backup => Some(backup.map_or(UNSET, |schedule| digest(place(&schedule.url).as_bytes()))),
        Setting::BackupEvery => backup.map(|schedule| millis(schedule.every)),
        Setting::ElectionTimeout => cluster.map(|it| millis(it.timing.election_timeout_max)),
        Setting::Express => Some(
            config
                .express
                .as_ref()
                .map_or(UNSET, |it| digest_of_zones(&it.zones)),
        ),
        Setting::HomeGrace => Some(millis(config.locations.home_grace)),
        Setting::LeaseTtl => cluster.map(|it| millis(it.lease.ttl)),
        Setting::Location => Some(digest(config.location.as_str().as_bytes())),
    })
}

fn digest_of_zones(zones: &[ExpressZone]) -> u64 {
    let places = zones.iter().map(|zone| match zone {
        ExpressZone::Url(url) => place(url),
        ExpressZone::Disk(node) => format!("disk://{node}"),
    });
    digest(Vec::from_iter(places).join(",").as_bytes())
}

/// A store's URL without the endpoint and credentials, which may differ between nodes.
fn place(url: &str) -> String {
    let url = millrace_server_stores::redacted(url);
    url.split('?')
        .next()
        .unwrap_or_default()
        .trim_end_matches('/')
        .to_owned()
}

/// Declares the settings once an upgrade is finalized.
struct Declaring(SharedSettings);

#[async_trait]
impl BackgroundTask for Declaring {
    const NAME: &'static str = "settings";

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, _: &Round) -> RoundResult {
        Ok(self.0.declare().await?)
    }
}

impl Components<'_> {
    /// Call it before the settings are applied, so that the last voter to start with a value sees that all have it.
    pub async fn declare_settings(&self) -> Result<(), MetaError> {
        let settings = &self.context.shared_settings;
        if self.context.in_cluster && !self.context.role.is_transient() {
            retry(|| settings.declare()).await?;
            self.context.tasks.spawn_rounds(Declaring(settings.clone()));
        }
        Ok(())
    }
}
