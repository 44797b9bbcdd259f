//! Asks the voters for their settings, which the metadata lacks in a new cluster and in one that was below version 3.

use std::time::Duration;

use futures::future::join_all;
use millrace_metadata::record::Security;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use tokio::time::sleep;

use super::{SecurityError, has_had_tokens};
use crate::admin::client::{Client, Reach};
use crate::config::ClusterConfig;

/// For one round of questions.
const TIMEOUT: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_secs(1);

/// What the other voters' settings require. `known` is what this node enforces anyway.
pub(super) async fn ask(
    known: &Security,
    cluster: &ClusterConfig,
    meta: &Meta,
    env: &Env,
) -> Result<Security, SecurityError> {
    let is_new = meta
        .state()
        .node(cluster.node)
        .map_err(MetaError::from)?
        .is_none();
    let may_lack_tokens = !known.tokens && has_had_tokens(meta)?;
    if !is_new && !may_lack_tokens {
        return Ok(Security::default());
    }
    let answers = answers(cluster, meta, env).await?;
    Ok(answers.iter().fold(Security::default(), |all, one| all.with(one)))
}

/// One for each other voter that answers. Waits for at least one, if there are others.
async fn answers(cluster: &ClusterConfig, meta: &Meta, env: &Env) -> Result<Vec<Security>, SecurityError> {
    loop {
        let members = meta.members().into_iter();
        let voters = members.filter(|member| member.voter && member.node != cluster.node);
        let voters: Vec<String> = voters.map(|member| member.address).collect();
        if voters.is_empty() {
            return Ok(Vec::new());
        }
        let reach = Reach::peers(cluster, voters.clone());
        let client = Client::new(reach, env.clone(), TIMEOUT).map_err(failed)?;
        let asked: Vec<_> = voters.iter().map(|address| client.describe(address)).collect();
        let (mut answers, mut cause) = (Vec::new(), String::new());
        for answer in join_all(asked).await {
            match answer {
                Ok(answer) => {
                    let told = answer.configured_security.map(|told| told.settings());
                    answers.extend(told.transpose().map_err(failed)?);
                }
                Err(error) => cause = error.to_string(),
            }
        }
        if !answers.is_empty() {
            return Ok(answers);
        }
        tracing::warn!(
            cause,
            "not serving yet: no voter has reported its security settings; will retry"
        );
        sleep(PAUSE).await;
    }
}

fn failed(error: impl ToString) -> SecurityError {
    SecurityError::Ask(error.to_string())
}
