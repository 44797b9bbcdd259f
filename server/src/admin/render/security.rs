//! Security settings, in `status` and `security`.

use millrace_metadata::record::Security;
use serde::Serialize;

use crate::admin::pb;

#[derive(Debug, Serialize)]
pub struct SecurityJson {
    /// `none` or `tokens`.
    auth: &'static str,
    auth_metrics: bool,
    /// The basin.
    audit: Option<String>,
    #[serde(skip)]
    text: String,
}

impl From<&Security> for SecurityJson {
    fn from(security: &Security) -> Self {
        Self {
            auth: if security.tokens { "tokens" } else { "none" },
            auth_metrics: security.metrics,
            audit: security.audit.as_ref().map(ToString::to_string),
            text: security.to_string(),
        }
    }
}

impl SecurityJson {
    /// What is recorded for the cluster, if anything is.
    pub fn of_cluster(answer: &pb::DescribeResponse) -> anyhow::Result<Option<Self>> {
        let recorded = answer.recorded_security.as_ref().map(pb::Security::settings);
        Ok(recorded.transpose()?.as_ref().map(Self::from))
    }

    pub fn text(cluster: Option<&Self>) -> String {
        match cluster {
            Some(cluster) => cluster.text.clone(),
            None => "none recorded; each node's own settings apply".to_owned(),
        }
    }
}
