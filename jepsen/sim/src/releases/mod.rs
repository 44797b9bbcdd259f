//! Nodes of two releases in one cluster, as while it is upgraded.
//!
//! A machine has one of them installed, and its next process runs that. The earlier one is this program, too, with what
//! [`earlier`] leaves it. Until the upgrade is finalised every node may go back to it. So until then nobody may send or store
//! what it does not know.

mod earlier;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use millrace_metadata::state::table::{Table, VERSION, VersionTable};
use millrace_metadata::version::{Release, TooNew, VERSION_MAX, VERSION_PREVIOUS};
use millrace_raft::knowledge::Knowledge;
use millrace_server_base::env::Env;
use millrace_server_node::config::FinalizeAfter;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use self::earlier::{Earlier, RELEASE};
use crate::findings::Findings;

/// What is drawn about releases depends on the seed with this, so that nothing else does.
const SEED: u64 = 0x5245_4c45_4153;
/// One run in so many is one of an upgrade, if nobody says what goes wrong.
const ONE_IN: u32 = 5;
/// A node that the cluster has left behind gets the later release after this.
const NOTICED_AFTER: Duration = Duration::from_secs(3);

/// What a machine runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// The previous release.
    Earlier,
    /// This one.
    Later,
}

/// What all machines of a run have installed. Clones share it.
#[derive(Clone)]
pub struct Releases {
    earlier: Arc<Earlier>,
    machines: Arc<Mutex<Machines>>,
    findings: Findings,
    /// Whether the cluster begins at the minimum version, instead of the newest one of the earlier release.
    begins_at_minimum: bool,
    finalize_after: FinalizeAfter,
}

#[derive(Default)]
struct Machines {
    /// By the node's number.
    all: BTreeMap<u64, Machine>,
    /// The state of some node is of a version that the earlier release does not know.
    is_finalised: bool,
}

#[derive(Debug, Clone, Copy)]
struct Machine {
    installed: Program,
    /// By its last process.
    runs: Program,
    /// A process of the later release was there. It may have said that this node can follow.
    could_follow: bool,
    /// Its state is of a version that the earlier release does not know.
    has_gone_on: bool,
    /// When it was seen to run the earlier release in a cluster that is finalised.
    left_behind: Option<Duration>,
    /// When it goes back to the earlier release, whoever counts on it.
    goes_back: Option<Duration>,
}

/// What is to be done with a node at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// It goes back to the earlier release.
    GoesBack,
    /// The cluster went on without it some time ago, and it gets the later release.
    IsNoticed,
}

/// One process, as its metadata group asks what it knows.
struct Process {
    node: u64,
    program: Program,
    releases: Releases,
}

/// Whether a run is one of an upgrade if nobody says what goes wrong.
pub fn draw(seed: u64) -> bool {
    SmallRng::seed_from_u64(seed ^ SEED).random_ratio(1, ONE_IN)
}

impl Releases {
    /// Of a cluster that is being upgraded: at least one node has the earlier release.
    pub fn new(seed: u64, nodes: u64, findings: Findings) -> Self {
        // Another number than the one that decides whether there is an upgrade.
        let mut rng = SmallRng::seed_from_u64(seed ^ !SEED);
        let upgraded = rng.random_range(0..nodes);
        // A cluster reaches the earlier release's version only if all nodes begin with that release.
        let begins_at_minimum = seed.is_multiple_of(2);
        let upgraded = if begins_at_minimum { upgraded } else { 0 };
        let machine = |number| {
            let program = if number <= upgraded {
                Program::Later
            } else {
                Program::Earlier
            };
            let machine = Machine {
                installed: program,
                runs: program,
                could_follow: false,
                has_gone_on: false,
                left_behind: None,
                goes_back: None,
            };
            (number, machine)
        };
        // Somebody asks for it, or nodes do it by themselves, too.
        let after = rng
            .random::<bool>()
            .then(|| Duration::from_millis(rng.random_range(500..4_000)));
        Self {
            earlier: Arc::new(Earlier::read()),
            machines: Arc::new(Mutex::new(Machines {
                all: (1..=nodes).map(machine).collect(),
                is_finalised: false,
            })),
            findings,
            begins_at_minimum,
            finalize_after: FinalizeAfter(after),
        }
    }

    /// The setting of the node's process. The earlier release raises the cluster to its own version at once, or never.
    pub fn finalize_after(&self, node: u64) -> FinalizeAfter {
        match self.lock().of(node).runs {
            Program::Earlier => FinalizeAfter((!self.begins_at_minimum).then_some(Duration::ZERO)),
            Program::Later => self.finalize_after,
        }
    }

    /// Begins a process of what the machine has installed, and answers its surroundings.
    pub fn begin_process(&self, node: u64, env: Env) -> Env {
        let mut machines = self.lock();
        let machine = machines.of(node);
        machine.runs = machine.installed;
        machine.could_follow |= machine.runs == Program::Later;
        machine.left_behind = None;
        let process = Process {
            node,
            program: machine.runs,
            releases: self.clone(),
        };
        Env {
            release: match machine.runs {
                Program::Earlier => Release {
                    name: RELEASE.into(),
                    version_max: VERSION_PREVIOUS,
                },
                Program::Later => Release::default(),
            },
            knowledge: Some(Arc::new(process)),
            ..env
        }
    }

    /// Goes on with the upgrade, or back by one node; says which node has what now.
    pub fn change(&self, node: u64, back: bool) -> (u64, Program) {
        let mut machines = self.lock();
        let mut lacking = machines
            .all
            .iter()
            .filter(|(_, machine)| machine.installed == Program::Earlier);
        let (node, program) = if back {
            (node, Program::Earlier)
        } else {
            let first = lacking.next().map_or(node, |(number, _)| *number);
            let others = lacking.any(|(number, _)| *number == node);
            (if others { node } else { first }, Program::Later)
        };
        machines.of(node).installed = program;
        (node, program)
    }

    /// Installs the later release for good. Returns whether the node still runs the earlier one.
    pub fn install_later(&self, node: u64) -> bool {
        let mut machines = self.lock();
        let machine = machines.of(node);
        (machine.installed, machine.goes_back) = (Program::Later, None);
        machine.runs == Program::Earlier
    }

    /// Whether a process ended with `why` because the way back is closed. Its machine gets the later release then.
    pub fn refuses(&self, node: u64, why: &str) -> bool {
        let mut machines = self.lock();
        let machine = machines.of(node);
        let too_new = TooNew {
            needs: VERSION_MAX,
            knows: VERSION_PREVIOUS,
        };
        let refuses = machine.runs == Program::Earlier && why.contains(&too_new.to_string());
        if refuses {
            machine.installed = Program::Later;
        }
        refuses
    }

    /// Has a node go back at this time, when it may have said that it can follow.
    pub fn go_back(&self, node: u64, at: Duration) {
        self.lock().of(node).goes_back = Some(at);
    }

    /// Installs what is due on a node, which is to be started again then.
    pub fn due(&self, node: u64, now: Duration) -> Option<Due> {
        let mut machines = self.lock();
        let is_finalised = machines.is_finalised;
        let machine = machines.of(node);
        if machine.goes_back.take_if(|at| *at <= now).is_some() {
            machine.installed = Program::Earlier;
            return Some(Due::GoesBack);
        }
        if !is_finalised || machine.runs == Program::Later {
            return None;
        }
        let since = *machine.left_behind.get_or_insert(now);
        (now >= since + NOTICED_AFTER).then(|| {
            machine.installed = Program::Later;
            machine.left_behind = None;
            Due::IsNoticed
        })
    }

    fn lock(&self) -> MutexGuard<'_, Machines> {
        self.machines.lock()
    }
}

impl Machines {
    fn of(&mut self, node: u64) -> &mut Machine {
        self.all.get_mut(&node).expect("every node has a machine")
    }
}

impl Process {
    fn wrong(&self, what: &str, unknown: &BTreeSet<String>) {
        let node = self.node;
        let text = format!("upgrade: node {node} {what} what {RELEASE} does not know: {unknown:?}");
        self.releases.findings.add(text);
    }
}

impl Knowledge for Process {
    fn request(&self, message: &str, bytes: &[u8]) -> Vec<u8> {
        let (left, unknown) = self.releases.earlier.read_message(message, bytes);
        let mut machines = self.releases.lock();
        let is_finalised = machines.is_finalised;
        let machine = *machines.of(self.node);
        drop(machines);
        if self.program == Program::Earlier && machine.has_gone_on {
            let text = format!(
                "upgrade: node {} went back to {RELEASE} after its state had gone on",
                self.node
            );
            self.releases.findings.add(text);
        }
        if !unknown.is_empty() {
            match machine.could_follow {
                false => self.wrong("never could follow, and is sent", &unknown),
                true if is_finalised => {}
                true => self.wrong("may go back, and is sent", &unknown),
            }
        }
        match self.program {
            Program::Earlier => left,
            Program::Later => bytes.to_vec(),
        }
    }

    fn row(&self, family: &str, key: &[u8], row: Vec<u8>) -> Option<Vec<u8>> {
        if family == VersionTable::FAMILY.name()
            && key == VERSION
            && VersionTable::decode(&(), &row).is_ok_and(|version| version > VERSION_PREVIOUS)
        {
            let mut machines = self.releases.lock();
            machines.is_finalised = true;
            machines.of(self.node).has_gone_on = true;
            return Some(row);
        }
        let (left, unknown) = self.releases.earlier.read_row(family, key, &row);
        if !unknown.is_empty() && !self.releases.lock().is_finalised {
            self.wrong("stores", &unknown);
        }
        match self.program {
            Program::Earlier => left,
            Program::Later => Some(row),
        }
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} on node {}", self.program, self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::Trace;

    fn releases() -> Releases {
        Releases::new(1, 3, Findings::new(Trace::new(false)))
    }

    #[test]
    fn an_upgrade_reaches_every_node_and_may_go_back() {
        let releases = releases();
        for _ in 0..3 {
            assert_eq!(releases.change(2, false).1, Program::Later);
        }
        let mut machines = releases.lock();
        assert!((1..=3).all(|node| machines.of(node).installed == Program::Later));
        drop(machines);
        assert_eq!(releases.change(2, true), (2, Program::Earlier));
        assert_eq!(releases.change(1, false), (2, Program::Later));
    }

    #[test]
    fn some_runs_are_of_an_upgrade() {
        let drawn = (0..100).filter(|seed| draw(*seed)).count();
        assert!((10..35).contains(&drawn), "{drawn}");
    }
}
