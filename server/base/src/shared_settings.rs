//! Settings that must be the same on several nodes.
//!
//! Each voter declares its values in the metadata, where they count until it declares others or stops being a voter. The
//! condition `settings_differ` reports any disagreement. Where one node deletes on behalf of the whole cluster, it goes by
//! the longest value. Other nodes have no say, so a stray frontend can neither delete data nor keep it for ever. Below
//! cluster version 6 nothing can be declared, and each node goes by its own values.
//!
//! To add a setting, give it a line in the table. If it deletes, call [`SharedSettings::keep`] there.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_metadata::command::DeclareSettings;
use millrace_metadata::record::DeclaredSetting;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use sha2::{Digest, Sha256};

macro_rules! settings {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $kind:ident, $unset:ident;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Setting { $($(#[$doc])* $variant),* }

        impl Setting {
            const ALL: &[Self] = &[$(Self::$variant),*];

            fn row(self) -> (&'static str, Kind, Unset) {
                match self { $(Self::$variant => ($name, Kind::$kind, Unset::$unset)),* }
            }
        }
    };
}

// The names are stored.
settings! {
    /// Unset on a node without a backup target.
    BackupKeep = "backup-keep", Duration, Abstains;
    AuditRetention = "audit-retention", Duration, Keeps;
    /// The shortest applies, because it only concerns data that is already deleted.
    EraseWithin = "erase-within", Duration, Abstains;
    /// It can shorten the retention of existing streams.
    InitFile = "init-file", Digest, Abstains;
    /// The graces are only compared: they delay the removal of data that is already deleted.
    DeletionGrace = "deletion-grace", Duration, Abstains;
    ReaderGrace = "reader-grace", Duration, Abstains;
    TrimGrace = "trim-grace", Duration, Abstains;
    /// The rest is only compared, too. A node of d33562c does not declare it.
    Backup = "backup", Digest, Abstains;
    BackupEvery = "backup-every", Duration, Abstains;
    ElectionTimeout = "election-timeout", Duration, Abstains;
    Express = "express", Digest, Abstains;
    HomeGrace = "home-grace", Duration, Abstains;
    LeaseTtl = "lease-ttl", Duration, Abstains;
    Location = "location", Digest, Abstains;
}

/// These must also be the same on nodes without a vote.
const OF_EVERY_NODE: [Setting; 5] = [
    Setting::ElectionTimeout,
    Setting::Express,
    Setting::HomeGrace,
    Setting::LeaseTtl,
    Setting::Location,
];

/// The digest of a setting that is not set, where that differs from any value.
pub const UNSET: u64 = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// See [`millis`].
    Duration,
    /// See [`digest`].
    Digest,
}

/// What a voter without the setting stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unset {
    Abstains,
    /// Whatever is kept now.
    Keeps,
}

pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub fn digest(content: &[u8]) -> u64 {
    let hash = Sha256::digest(content);
    u64::from_be_bytes(std::array::from_fn(|at| hash[at]))
}

/// How long the voters want something kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// Anything older may be deleted.
    Exactly(Duration),
    /// Some voter may want more, so delete nothing that would be kept otherwise.
    AtLeast(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Value {
    Undeclared,
    Unset,
    Set(u64),
}

/// One setting on every voter.
struct Votes {
    setting: Setting,
    values: Vec<(NodeId, Value)>,
}

impl Votes {
    /// The values of the voters that do not abstain.
    fn cast(&self) -> impl Iterator<Item = (NodeId, Value)> + '_ {
        let abstains = self.setting.row().2 == Unset::Abstains;
        let values = self.values.iter().copied();
        values.filter(move |(_, value)| !(abstains && *value == Value::Unset))
    }

    fn set(&self) -> impl Iterator<Item = u64> + '_ {
        self.cast().filter_map(|(_, value)| match value {
            Value::Set(value) => Some(value),
            Value::Undeclared | Value::Unset => None,
        })
    }

    fn highest(&self) -> Option<u64> {
        self.set().max()
    }

    fn keep(&self) -> Option<Keep> {
        let longest = Duration::from_millis(self.highest()?);
        let is_known = self.cast().all(|(_, value)| matches!(value, Value::Set(_)));
        Some(if is_known {
            Keep::Exactly(longest)
        } else {
            Keep::AtLeast(longest)
        })
    }

    /// `None` if no voter has the setting, or if they disagree.
    fn agreed(&self) -> Option<u64> {
        let highest = self.highest()?;
        self.cast()
            .all(|(_, value)| value == Value::Set(highest))
            .then_some(highest)
    }

    fn differ(&self) -> bool {
        self.highest().is_some() && self.agreed().is_none()
    }
}

impl fmt::Display for Votes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, kind, _) = self.setting.row();
        let describe = |(node, value)| match (value, kind) {
            (Value::Undeclared, _) => format!("unknown on node {node}"),
            (Value::Unset, _) | (Value::Set(UNSET), Kind::Digest) => format!("unset on node {node}"),
            (Value::Set(u64::MAX), Kind::Duration) => format!("never on node {node}"),
            (Value::Set(ms), Kind::Duration) => {
                format!(
                    "{} on node {node}",
                    humantime::format_duration(Duration::from_millis(ms))
                )
            }
            (Value::Set(digest), Kind::Digest) => format!("{digest:016x} on node {node}"),
        };
        write!(
            f,
            "{name} ({})",
            Vec::from_iter(self.cast().map(describe)).join(", ")
        )
    }
}

/// This node's values, and its view of the voters'.
#[derive(Clone)]
pub struct SharedSettings {
    meta: Meta,
    own: Arc<[DeclaredSetting]>,
    in_cluster: bool,
}

impl SharedSettings {
    pub fn new(meta: Meta, in_cluster: bool, own: impl Fn(Setting) -> Option<u64>) -> Self {
        let declared = |setting: &Setting| {
            let (name, value) = (setting.row().0.to_owned(), own(*setting)?);
            Some(DeclaredSetting { name, value })
        };
        Self {
            meta,
            own: Setting::ALL.iter().filter_map(declared).collect(),
            in_cluster,
        }
    }

    /// Records this node's values, unless they are recorded or cannot be yet. Only for nodes that may become voters.
    pub async fn declare(&self) -> Result<(), MetaError> {
        let node = self.meta.node();
        if self.is_shared()? && self.declared(node)?.as_deref() != Some(&*self.own) {
            let settings = self.own.to_vec();
            self.meta.propose(DeclareSettings { node, settings }).await?;
        }
        Ok(())
    }

    /// `None` if no voter has the setting.
    pub fn keep(&self, setting: Setting) -> Result<Option<Keep>, MetaError> {
        Ok(self.votes(setting)?.keep())
    }

    /// `None` if no voter has the setting.
    pub fn shortest(&self, setting: Setting) -> Result<Option<Duration>, MetaError> {
        Ok(self.votes(setting)?.set().min().map(Duration::from_millis))
    }

    /// Whether the voters agree on this node's value.
    pub fn is_agreed(&self, setting: Setting) -> Result<bool, MetaError> {
        let agreed = self.votes(setting)?.agreed();
        Ok(agreed.is_some_and(|agreed| value_in(&self.own, setting) == Value::Set(agreed)))
    }

    /// Describes the settings on which the voters disagree.
    pub fn difference(&self) -> Result<Option<String>, MetaError> {
        let mut differing = Vec::new();
        for setting in Setting::ALL {
            let mut votes = self.votes(*setting)?;
            // A voter that has declared nothing is down, which has a condition of its own.
            votes.values.retain(|(_, value)| *value != Value::Undeclared);
            differing.extend(votes.differ().then(|| votes.to_string()));
        }
        Ok(describe("the voters differ", &differing))
    }

    /// Describes the settings in which this node, if it has no vote, differs from all voters.
    pub fn difference_from_voters(&self) -> Result<Option<String>, MetaError> {
        let mut differing = Vec::new();
        for setting in OF_EVERY_NODE {
            let (mut votes, own) = (self.votes(setting)?, value_in(&self.own, setting));
            if votes.highest().is_some() && votes.cast().all(|(_, value)| value != own) {
                votes.values.push((self.meta.node(), own));
                differing.push(votes.to_string());
            }
        }
        Ok(describe("this node and the voters differ", &differing))
    }

    fn is_shared(&self) -> Result<bool, MetaError> {
        Ok(self.in_cluster && self.meta.version()?.has(Feature::SharedSettings))
    }

    fn declared(&self, node: NodeId) -> Result<Option<Vec<DeclaredSetting>>, MetaError> {
        Ok(self.meta.state().at_once(|view| view.declared_settings(node))?)
    }

    fn votes(&self, setting: Setting) -> Result<Votes, MetaError> {
        let own = (self.meta.node(), value_in(&self.own, setting));
        if !self.is_shared()? {
            return Ok(Votes {
                setting,
                values: vec![own],
            });
        }
        let mut values = Vec::new();
        for voter in self.meta.members().iter().filter(|member| member.voter) {
            values.push(if voter.node == own.0 {
                own
            } else {
                let declared = self.declared(voter.node)?;
                (
                    voter.node,
                    declared.map_or(Value::Undeclared, |it| value_in(&it, setting)),
                )
            });
        }
        Ok(Votes { setting, values })
    }
}

fn describe(who: &str, differing: &[String]) -> Option<String> {
    (!differing.is_empty()).then(|| {
        format!(
            "{who} in {}; give them the same settings",
            differing.join(" and ")
        )
    })
}

fn value_in(declared: &[DeclaredSetting], setting: Setting) -> Value {
    let found = declared.iter().find(|it| it.name == setting.row().0);
    found.map_or(Value::Unset, |it| Value::Set(it.value))
}

#[cfg(test)]
mod tests {
    use super::Setting::{AuditRetention, BackupKeep, InitFile};
    use super::Value::{Set, Undeclared, Unset};
    use super::{Duration, Keep, NodeId, Setting, Value, Votes};

    fn votes(setting: Setting, values: [Value; 3]) -> Votes {
        let values = (1..).map(NodeId).zip(values).collect();
        Votes { setting, values }
    }

    #[test]
    fn the_longest_time_applies_and_nothing_is_deleted_while_a_voter_may_want_more() {
        let longest = Duration::from_millis(9);
        let (exactly, at_least) = (Some(Keep::Exactly(longest)), Some(Keep::AtLeast(longest)));
        for (setting, values, keep, differ) in [
            (BackupKeep, [Set(9), Set(9), Set(9)], exactly, false),
            (BackupKeep, [Set(1), Set(9), Set(1)], exactly, true),
            (BackupKeep, [Set(9), Unset, Set(9)], exactly, false),
            (BackupKeep, [Set(9), Undeclared, Set(9)], at_least, true),
            (AuditRetention, [Set(1), Set(1), Set(9)], exactly, true),
            (AuditRetention, [Set(9), Unset, Set(9)], at_least, true),
            (AuditRetention, [Unset, Unset, Unset], None, false),
        ] {
            let votes = votes(setting, values);
            assert_eq!((votes.keep(), votes.differ()), (keep, differ), "{votes}");
        }
    }

    #[test]
    fn a_file_is_agreed_if_every_voter_that_may_have_one_has_the_same() {
        for (values, agreed) in [
            ([Set(7), Unset, Set(7)], Some(7)),
            ([Set(7), Set(8), Set(7)], None),
            ([Set(7), Undeclared, Set(7)], None),
            ([Unset, Unset, Unset], None),
        ] {
            assert_eq!(votes(InitFile, values).agreed(), agreed, "{values:?}");
        }
    }
}
