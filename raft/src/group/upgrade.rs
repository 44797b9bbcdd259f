//! Members of several releases in one group: none is told what it may not know, until the upgrade is finalised.

use std::sync::Arc;

use futures::future::join_all;
use millrace_api::bug::{Bug, planted};
use millrace_metadata::command::{Command, SetVersion};
use millrace_metadata::record::account::Account;
use millrace_metadata::record::is_transient;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::{Release, TooNew, VERSION_MIN, VERSION_PREVIOUS, Version};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::Meta;
use crate::error::MetaError;
use crate::identity::{Introduction, Member};
use crate::network::Peer;
use crate::outcome::Undone;

/// How far an upgrade is.
#[derive(Debug, Clone)]
pub struct Upgrade {
    /// Of the cluster.
    pub version: Version,
    /// Every voter and learner, in order of their numbers.
    pub members: Vec<Asked>,
    /// An account's home is finalized after its other locations.
    pub account: Option<Arc<Account>>,
}

/// A member, and what it said when it was asked who it is.
#[derive(Debug, Clone)]
pub struct Asked {
    pub member: Member,
    /// Or why there is no answer, with the node's name.
    pub answer: Result<Introduction, String>,
}

/// What a starting node does about the cluster version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartStep {
    Continue,
    /// Propose [`VERSION_MIN`].
    Raise,
    /// Too few voters have answered.
    Wait,
    /// With the message for the operator.
    Exit(String),
}

impl Upgrade {
    /// Nodes serve only from [`VERSION_MIN`] on, and only beside the previous release or a later one.
    ///
    /// A majority of the voters is enough to raise the version, because a dead voter cannot be removed while no node
    /// serves. A member that the version already shuts out can do no harm, and is ignored.
    pub fn start_step(&self) -> StartStep {
        let too_old = self.members.iter().find_map(|asked| {
            let release = &asked.answer.as_ref().ok()?.release;
            (self.version..VERSION_PREVIOUS)
                .contains(&release.version_max)
                .then_some((asked.member.node, release))
        });
        if let Some((node, Release { name, .. })) = too_old {
            let name = if name.is_empty() { "an old release" } else { name };
            return StartStep::Exit(format!(
                "node {node} runs {name}, which cannot share a cluster with this release. Stop all such nodes and \
                 start them with this release, or upgrade to d33562c first. The cluster version is unchanged"
            ));
        }
        let voters = || self.members.iter().filter(|asked| asked.member.voter);
        if self.version >= VERSION_MIN {
            StartStep::Continue
        } else if 2 * voters().filter(|asked| asked.answer.is_ok()).count() > voters().count() {
            StartStep::Raise
        } else {
            StartStep::Wait
        }
    }

    /// The newest version that a member knows.
    pub fn newest(&self) -> Version {
        let answers = self.members.iter().filter_map(|asked| asked.answer.as_ref().ok());
        let known = answers.map(|said| said.release.version_max);
        known.fold(self.version, Version::max)
    }

    /// What an operator has to do before the upgrade can be finalised; the nodes that are too old come first.
    pub fn to_do(&self) -> Vec<String> {
        let (old, silent) = self.open();
        old.into_iter().chain(silent).collect()
    }

    /// The command that finalises the upgrade; `None` if the cluster has the newest version.
    ///
    /// # Errors
    ///
    /// [`MetaError::Refused`] if a member does not know the version, [`MetaError::Retry`] if one did not answer.
    pub fn finalization(&self) -> Result<Option<SetVersion>, MetaError> {
        let (old, silent) = if planted(Bug::FinalizedUnasked) {
            Default::default()
        } else {
            self.open()
        };
        if !old.is_empty() {
            return Err(Refused::Invalid(old.join("; ")).into());
        }
        if !silent.is_empty() {
            return Err(MetaError::Retry(silent.join("; ").into()));
        }
        let version = self.newest();
        Ok((version > self.version).then_some(SetVersion { version }))
    }

    /// What is to be done about members that are too old, and about those that did not answer.
    fn open(&self) -> (Vec<String>, Vec<String>) {
        let newest = self.newest();
        let (mut old, mut silent) = (Vec::new(), Vec::new());
        for asked in &self.members {
            match &asked.answer {
                Ok(said) if said.release.version_max < newest => {
                    let Release { name, version_max } = &said.release;
                    let name = if name.is_empty() {
                        "a release"
                    } else {
                        name.as_str()
                    };
                    old.push(format!(
                        "node {} runs {name}, which supports versions up to {version_max}: restart it \
                         with a release that supports version {newest}",
                        asked.member.node
                    ));
                }
                Ok(_) => {}
                Err(why) => silent.push(format!("{why}: start it, or remove it from the cluster")),
            }
        }
        let account = self.account.as_ref().filter(|_| newest > self.version);
        old.extend(account.and_then(|it| it.obstacle_to(newest)));
        (old, silent)
    }
}

impl Meta {
    /// Asks every voter and learner, all at once, what it runs. Takes two seconds if one does not answer.
    pub async fn upgrade(&self) -> Result<Upgrade, MetaError> {
        let asked = self.members().into_iter().map(|member| async move {
            let answer = self.ask_release(&member).await;
            Asked { member, answer }
        });
        let mut members = join_all(asked).await;
        // A frontend or worker that does not answer has gone, and does not come back.
        let nodes = self.state().nodes()?;
        members.retain(|asked| {
            let node = asked.member.node;
            let record = nodes.iter().find(|record| record.node == node);
            asked.answer.is_ok() || !is_transient(node, record)
        });
        Ok(Upgrade {
            version: self.version()?,
            members,
            account: self.state().account()?,
        })
    }

    async fn ask_release(&self, member: &Member) -> Result<Introduction, String> {
        if member.node == self.node() {
            return Ok(self.introduction());
        }
        let peer = Peer {
            node: member.node,
            address: member.address.clone(),
            directory: member.directory,
        };
        let found = self.identify(&peer).await?;
        if found.identity.node == member.node {
            Ok(found)
        } else {
            Err(format!(
                "node {}: a different node is running at {}",
                member.node, member.address
            ))
        }
    }

    /// Raises the cluster to the newest version that its members know, if all of them answer and know it. Members cannot
    /// go back to an earlier release afterwards. Answers the version. Works on every member.
    ///
    /// # Errors
    ///
    /// Those of [`Upgrade::finalization`] and [`Meta::propose`]. Nothing has changed unless the outcome is unknown.
    pub async fn finalize(&self) -> Result<Version, MetaError> {
        let upgrade = self.upgrade().await?;
        match upgrade.finalization()? {
            None => Ok(upgrade.version),
            Some(raise) => {
                let version = raise.version;
                self.propose(raise).await?;
                Ok(version)
            }
        }
    }

    /// What this member runs.
    pub fn release(&self) -> &Release {
        &self.shared.release
    }

    /// Refuses a command that needs a later version of the cluster, and a version that this member does not know, or that
    /// its account does not allow.
    pub(super) async fn must_be_known(
        &self,
        command: &Command,
        deadline: Instant,
        forwarded: bool,
    ) -> Result<(), Undone> {
        if let Command::SetVersion(c) = command
            && let Err(why) = c.version.known_up_to(self.shared.release.version_max)
        {
            return Err(refused(why.to_string()));
        }
        // An earlier release stops at such an entry in its log, even at one that is refused.
        if let Command::SetVersion(c) = command
            && c.version > self.version()?
            && let Some(account) = self.state().account().map_err(MetaError::from)?
            && let Some(why) = account.obstacle_to(c.version)
        {
            return Err(refused(why));
        }
        let needs = command.needs();
        if needs == Version::FIRST || needs <= self.version()? || planted(Bug::CommandTooNew) {
            return Ok(());
        }
        // The version may have been raised a moment ago, and this state not show it yet.
        let caught_up = async {
            let index = self.read_index(forwarded).await?;
            Ok::<_, Undone>(self.wait_applied(index).await?)
        };
        match timeout_at(deadline, caught_up).await {
            Ok(caught_up) => caught_up?,
            Err(_) => return Err(Undone::retry("timed out waiting for a confirmed leader")),
        }
        let version = self.version()?;
        if needs <= version {
            return Ok(());
        }
        let why = format!(
            "{command} needs version {needs} of the cluster, which is at version {version}: once every \
             node runs a release that supports it, finalize the upgrade with `millrace cluster upgrade \
             finalize`"
        );
        Err(refused(why))
    }

    /// Follows whether the group has gone on to a version that this member does not know. It takes no entries then until
    /// it is started with a later release.
    pub fn left_behind(&self) -> watch::Receiver<Option<TooNew>> {
        self.shared.machine.left_behind()
    }

    /// The version of the cluster, as far as this node's state shows it.
    pub fn version(&self) -> Result<Version, MetaError> {
        Ok(self.state().version()?)
    }
}

fn refused(why: String) -> Undone {
    MetaError::from(Refused::Invalid(why)).into()
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;

    use super::*;
    use crate::identity::Identity;

    /// Three voters and a learner, each with the newest version that it knows, or 0 if it does not answer.
    fn step(version: u32, known: [u32; 4]) -> StartStep {
        let asked = |(node, known)| Asked {
            member: Member {
                node: NodeId(node),
                address: String::new(),
                voter: node <= 3,
                directory: None,
            },
            answer: match known {
                0 => Err("no answer".into()),
                _ => Ok(Introduction {
                    identity: Identity {
                        cluster: None,
                        node: NodeId(node),
                        directory: None,
                    },
                    initialized: true,
                    members: Vec::new(),
                    peers: Vec::new(),
                    known: Vec::new(),
                    release: Release {
                        name: format!("release-{known}"),
                        version_max: Version(known),
                    },
                    incarnation: None,
                }),
            },
        };
        let upgrade = Upgrade {
            version: Version(version),
            members: (1..).zip(known).map(asked).collect(),
            account: None,
        };
        upgrade.start_step()
    }

    #[test]
    fn a_majority_of_the_voters_raises_a_version_below_the_minimum() {
        assert_eq!(step(1, [7, 6, 0, 0]), StartStep::Raise);
        assert_eq!(step(4, [7, 7, 7, 7]), StartStep::Raise);
        assert_eq!(step(4, [7, 0, 0, 7]), StartStep::Wait);
        assert_eq!(step(5, [7, 0, 0, 0]), StartStep::Continue);
    }

    #[test]
    fn a_release_before_the_previous_one_stops_the_node_unless_it_is_shut_out() {
        for (version, old) in [(1, 1), (1, 5), (4, 4), (5, 5)] {
            for (known, node) in [([7, old, 7, 0], 2), ([7, 7, 7, old], 4)] {
                let StartStep::Exit(why) = step(version, known) else {
                    panic!("{known:?} at version {version}");
                };
                assert!(
                    why.starts_with(&format!("node {node} runs release-{old},")),
                    "{why}"
                );
            }
        }
        assert_eq!(step(5, [7, 7, 4, 0]), StartStep::Continue);
        assert_eq!(step(6, [7, 7, 5, 0]), StartStep::Continue);
    }
}
