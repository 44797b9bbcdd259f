//! Asks the voters for their settings, which the metadata may lack: below version 3, and in a new cluster.
//!
//! Earlier releases do not report them. All that they leave is a root token, which stays when authentication is turned off
//! again. That keeps a new node without tokens out. It does not stop a member, whose restart may be part of the upgrade of
//! a cluster that is open today.

use std::time::Duration;

use futures::future::join_all;
use millrace_metadata::record::Security;
use millrace_metadata::version::Feature;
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
    // Where nothing can be recorded, a member would otherwise lose at a restart what it adopted when it was new.
    if !is_new && !may_lack_tokens && meta.version()?.has(Feature::RecordedSecurity) {
        return Ok(Security::default());
    }
    let answers = answers(cluster, meta, env).await?;
    conclude(&answers, is_new, may_lack_tokens)
}

/// One for each other voter that answers; `None` from an earlier release. Waits for at least one, if there are others.
async fn answers(
    cluster: &ClusterConfig,
    meta: &Meta,
    env: &Env,
) -> Result<Vec<Option<Security>>, SecurityError> {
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
                    answers.push(told.transpose().map_err(failed)?);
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

fn conclude(
    answers: &[Option<Security>],
    is_new: bool,
    may_lack_tokens: bool,
) -> Result<Security, SecurityError> {
    if may_lack_tokens && !answers.is_empty() && answers.iter().all(Option::is_none) {
        if is_new {
            return Err(SecurityError::Unknown);
        }
        tracing::warn!(
            "this node serves without authentication, although the cluster has had a root token and the \
             other voters may require tokens; if they do, set auth = tokens on this node"
        );
    }
    let told = answers.iter().flatten();
    Ok(told.fold(Security::default(), |all, one| all.with(one)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn says(tokens: bool) -> Option<Security> {
        Some(Security {
            tokens,
            ..Security::default()
        })
    }

    #[test]
    fn one_voter_that_requires_tokens_is_enough() {
        for is_new in [false, true] {
            let told = conclude(&[says(false), None, says(true)], is_new, true);
            assert!(told.unwrap().tokens);
            assert!(!conclude(&[None, says(false)], is_new, true).unwrap().tokens);
        }
    }

    #[test]
    fn among_earlier_releases_a_root_token_keeps_only_a_new_open_node_out() {
        let refused = conclude(&[None, None], true, true);
        assert!(matches!(refused, Err(SecurityError::Unknown)));
        assert!(conclude(&[None, None], false, true).is_ok(), "a rolling upgrade");
        assert!(
            conclude(&[None, None], true, false).is_ok(),
            "there never were tokens"
        );
        assert!(conclude(&[], true, true).is_ok(), "it is the only voter");
    }
}
