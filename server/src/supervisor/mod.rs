//! Starts the programs of `millrace work`, and ends them when this process ends.
//!
//! Each program leads a process group. Ctrl-C therefore does not reach it, and a stop reaches its children too, unless
//! they have moved to another session. A group is tracked until it is empty, also after its leader has exited.
//!
//! The supervisor reaps every child of this process, as a container's first process must. Nothing else in the process
//! may wait for a child.

mod platform;
pub mod watchdog;

use std::collections::HashMap;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use self::watchdog::Watchdog;

/// From SIGTERM to SIGKILL.
pub const GRACE: Duration = Duration::from_secs(2);
/// POSIX has no way to wait until a group is empty.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// For groups whose last process is not a child of this one, and so causes no SIGCHLD here.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Set when a child has exited, or the terminal has suspended it.
type Status = Arc<SetOnce<ExitStatus>>;

/// Dropping it kills all groups.
pub struct Supervisor {
    /// Locked from the start of a child until it is registered, so that it is not reaped earlier.
    state: Arc<Mutex<State>>,
    watchdog_status: Status,
}

struct State {
    running: HashMap<Pid, Status>,
    groups: Vec<Arc<Pid>>,
    watchdog: Watchdog,
}

pub struct Child {
    status: Status,
    /// Gone once the group is empty, after which its ID may be reused.
    group: Weak<Pid>,
}

impl Supervisor {
    pub async fn start() -> io::Result<Self> {
        let mut changes = signal(SignalKind::child())?;
        platform::adopt_orphans();
        let (watchdog, id) = Watchdog::start().await?;
        let watchdog_status = Status::default();
        let state = Arc::new(Mutex::new(State {
            running: HashMap::from([(id, watchdog_status.clone())]),
            groups: Vec::new(),
            watchdog,
        }));
        let shared = state.clone();
        tokio::spawn(async move {
            loop {
                shared.lock().reap();
                let _ = timeout(SCAN_INTERVAL, changes.recv()).await;
            }
        });
        Ok(Self {
            state,
            watchdog_status,
        })
    }

    /// Give the child its input only afterwards: until this returns, it would survive a kill of this process.
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        let mut state = self.state.lock();
        let id = Pid::from_child(&command.process_group(0).spawn()?);
        state.watchdog.add(id);
        let (status, group) = (Status::default(), Arc::new(id));
        let child = Child {
            status: status.clone(),
            group: Arc::downgrade(&group),
        };
        state.running.insert(id, status);
        state.groups.push(group);
        Ok(child)
    }

    /// Once this is set, programs would survive a kill of this process.
    pub fn watchdog_status(&self) -> &SetOnce<ExitStatus> {
        &self.watchdog_status
    }

    /// Whether all processes that programs have left behind end within this time.
    pub async fn wait_for_all(&self, patience: Duration) -> bool {
        let mut groups = self.groups();
        wait_until_empty(&mut groups, patience).await;
        groups.is_empty()
    }

    pub async fn stop_all(&self) {
        stop(self.groups()).await;
    }

    fn groups(&self) -> Vec<Pid> {
        self.state.lock().groups.iter().map(|id| **id).collect()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let mut groups = self.groups();
        platform::add_subgroups(&mut groups);
        send(&groups, Signal::KILL);
    }
}

impl State {
    fn reap(&mut self) {
        while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            // Whoever has sent another signal can also resume it.
            let of_terminal = [Signal::TTIN, Signal::TTOU].map(Signal::as_raw);
            if status
                .stopping_signal()
                .is_some_and(|it| !of_terminal.contains(&it))
            {
                continue;
            }
            if let Some(waiting) = self.running.remove(&id) {
                let _ = waiting.set(ExitStatus::from_raw(status.as_raw()));
            }
        }
        let is_empty = |id: &mut Arc<Pid>| !self.running.contains_key(&**id) && !has_members(**id);
        for group in self.groups.extract_if(.., is_empty) {
            self.watchdog.remove(*group);
        }
    }
}

impl Child {
    /// Also returns if the child is suspended for using the terminal, because nobody would resume it.
    pub async fn wait(&self) -> ExitStatus {
        *self.status.wait().await
    }

    /// Stops every process of its group.
    pub async fn stop(&self) {
        let group = self.group.upgrade().map(|id| *id);
        stop(Vec::from_iter(group)).await;
    }
}

/// Sends SIGTERM, and SIGKILL to the groups that still have a process after [`GRACE`].
async fn stop(mut groups: Vec<Pid>) {
    platform::add_subgroups(&mut groups);
    // A suspended process handles SIGTERM only when it continues.
    send(&groups, Signal::TERM);
    send(&groups, Signal::CONT);
    wait_until_empty(&mut groups, GRACE).await;
    platform::add_subgroups(&mut groups);
    send(&groups, Signal::KILL);
}

/// Removes the groups that become empty.
async fn wait_until_empty(groups: &mut Vec<Pid>, patience: Duration) {
    let emptied = async {
        loop {
            groups.retain(|id| has_members(*id));
            if groups.is_empty() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(patience, emptied).await;
}

fn has_members(group: Pid) -> bool {
    test_kill_process_group(group).is_ok()
}

fn send(groups: &[Pid], signal: Signal) {
    for group in groups {
        // The group may have ended.
        let _ = kill_process_group(*group, signal);
    }
}
