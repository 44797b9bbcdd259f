//! This node's values of the [settings that the voters compare](millrace_server_base::shared_settings).

use std::time::Duration;

use async_trait::async_trait;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::patience::retry;
use millrace_server_base::shared_settings::{Setting, SharedSettings, digest, millis};
use millrace_server_maintenance::runner::{BackgroundTask, Round, RoundResult};
use tokio::time::sleep;

use super::Components;
use crate::config::NodeConfig;

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn new(config: &NodeConfig, init_text: Option<&str>, meta: Meta) -> SharedSettings {
    SharedSettings::new(meta, config.cluster.is_some(), |setting| match setting {
        Setting::BackupKeep => config.backup.as_ref().map(|schedule| millis(schedule.keep)),
        Setting::AuditRetention => config.audit_retention.map(millis),
        Setting::EraseWithin => Some(millis(config.erasure().within)),
        Setting::InitFile => init_text.map(|text| digest(text.as_bytes())),
        Setting::DeletionGrace => Some(millis(config.deletion_grace)),
        Setting::ReaderGrace => Some(millis(config.trims.readers)),
        Setting::TrimGrace => Some(millis(config.trims.own_batch)),
    })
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
