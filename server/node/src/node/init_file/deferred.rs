//! In an account, a new basin needs the home. A node starts without it, and creates such basins later.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use millrace_server_base::patience::MayPass;
use millrace_server_service::context::RequestContext;
use millrace_server_service::operations::Frontend;
use millrace_server_service::operations::types::CreateBasin;

use super::{Basin, Declaration};

const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Declaration {
    /// Takes out the basins that cannot be created yet, and drops those of other locations.
    pub async fn take_deferred(&mut self, frontend: &Frontend) -> Self {
        let mut deferred = Vec::new();
        if !matches!(frontend.clusters.account(), Ok(Some(_))) {
            return Self { basins: deferred };
        }
        for basin in std::mem::take(&mut self.basins) {
            let is_here =
                || frontend.clusters.owns(&basin.name) == Ok(true) || frontend.audit().is_in(&basin.name);
            // After one failure, the others would only wait for the same timeout.
            let result = if is_here() || !deferred.is_empty() {
                Ok(())
            } else {
                create(frontend, &basin).await
            };
            match result {
                _ if is_here() => self.basins.push(basin),
                Ok(()) => deferred.push(basin),
                Err(error) if error.may_pass() || error.code() == Some(ErrorCode::BasinDeletionPending) => {
                    tracing::warn!(basin = %basin.name, %error, "failed to create this basin of the init file; will retry");
                    deferred.push(basin);
                }
                Err(error) if error.code() == Some(ErrorCode::ResourceAlreadyExists) => {
                    tracing::warn!(basin = %basin.name, "skipping this basin of the init file, because another location has it");
                }
                // Applying it reports the error.
                Err(_) => self.basins.push(basin),
            }
        }
        Self { basins: deferred }
    }

    pub async fn apply_later(mut self, frontend: Arc<Frontend>) {
        while !self.basins.is_empty() {
            tokio::time::sleep(RETRY_PAUSE).await;
            let rest = self.take_deferred(&frontend).await;
            if let Err(error) = std::mem::replace(&mut self, rest).apply(&frontend).await {
                tracing::error!(%error, "failed to apply the rest of the init file");
            }
        }
    }
}

async fn create(frontend: &Frontend, basin: &Basin) -> Result<(), ServiceError> {
    let request = CreateBasin {
        config: basin.config.clone().unwrap_or_default(),
        ..CreateBasin::default()
    };
    frontend
        .create_basin(RequestContext::internal(), basin.name.clone(), request)
        .await
        .map(drop)
}
