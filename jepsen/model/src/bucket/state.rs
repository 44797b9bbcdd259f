//! The bucket and its processes.

/// Processes that ever start.
pub const PROCESSES: usize = 3;
/// Length of the arrays that are indexed by slot. Slot 0 is never written: it stands for "no state".
pub const SLOTS: usize = 12;

/// A set of commands, one bit each.
pub type Commands = u8;

/// What a slot of the log holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Object {
    Takeover { by: u8 },
    Entries { by: u8, commands: Commands },
    Stopped { by: u8 },
}

/// The writer of an object, if no process will take it for its own any more.
pub const NOBODY: u8 = u8::MAX;

impl Object {
    pub fn writer(self) -> u8 {
        match self {
            Self::Takeover { by } | Self::Entries { by, .. } | Self::Stopped { by } => by,
        }
    }

    pub fn commands(self) -> Commands {
        match self {
            Self::Entries { commands, .. } => commands,
            Self::Takeover { .. } | Self::Stopped { .. } => 0,
        }
    }
}

/// An object that is written once and deleted once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Stored {
    #[default]
    NotYet,
    Present,
    Deleted,
}

/// All rows as of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Snapshot {
    /// 0 until a process begins to write it.
    pub slot: u8,
    pub rows: Commands,
    pub parts: Stored,
    pub manifest: Stored,
}

/// States that are ever written, at most.
pub const SNAPSHOTS_MAX: u8 = 2;

/// When a request was sent, as far as a lease depends on it: the processes that have begun their wait since, one bit
/// each. When one of these waits ends, a lease from that moment has run out. Until then it may still be running.
pub type Sent = u8;

/// A create of the process's next slot whose outcome the process does not know yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Create {
    pub object: Object,
    /// Of the first attempt; `None` if that can grant no lease.
    pub sent: Option<Sent>,
    /// The store has answered "exists", and the process is about to read the slot.
    pub exists: bool,
}

/// A request for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Probe {
    /// The slot that is still to be read, if any.
    pub unread: Option<u8>,
    /// `None` if it can grant no lease any more.
    pub sent: Option<Sent>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Phase {
    /// Has not started yet, or is about to begin again.
    #[default]
    Listing,
    Loading,
    /// Reads the log, and tries to take over at its end.
    Reading,
    /// Has taken over, and is about to list the states.
    Checking,
    Waiting,
    Serving,
    Stopping,
    Ended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Process {
    pub phase: Phase,
    /// During the start: the slot of the state that it loaded.
    pub base: u8,
    /// During the start: there may be a lease to wait for.
    pub must_wait: bool,
    /// The first slot that it has not applied.
    pub next: u8,
    pub rows: Commands,
    pub create: Option<Create>,
    pub probe: Option<Probe>,
    pub lease: Option<Sent>,
}

impl Process {
    /// Changes every time of sending that the process remembers.
    pub fn age(&mut self, change: impl Fn(Sent) -> Option<Sent>) {
        let create = self.create.as_mut().map(|create| &mut create.sent);
        let probe = self.probe.as_mut().map(|probe| &mut probe.sent);
        for sent in [Some(&mut self.lease), create, probe].into_iter().flatten() {
            *sent = sent.and_then(&change);
        }
    }

    /// Keeps the later of its lease and one from `sent`.
    pub fn renew(&mut self, sent: Option<Sent>) {
        self.lease = match (self.lease, sent) {
            (Some(old), Some(new)) => Some(old & new),
            (old, new) => old.or(new),
        };
    }
}

/// What became of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Now {
    #[default]
    Absent,
    /// It holds the first object that it ever held.
    First,
    /// It was cleaned up, and then this process created a takeover there.
    Stray(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct State {
    /// The first object that each slot ever held.
    pub history: [Option<Object>; SLOTS],
    pub now: [Now; SLOTS],
    pub snapshots: [Snapshot; SNAPSHOTS_MAX as usize],
    pub processes: [Process; PROCESSES],
    /// How many commands were proposed, and how many processes were asked to stop.
    pub proposed: u8,
    pub stops: u8,
    pub acknowledged: Commands,
}

impl State {
    pub fn get(&self, slot: u8) -> Option<Object> {
        match self.now[usize::from(slot)] {
            Now::Absent => None,
            Now::First => self.history[usize::from(slot)],
            Now::Stray(by) => Some(Object::Takeover { by }),
        }
    }

    /// A conditional create; `true` if the slot was free.
    pub fn create(&mut self, slot: u8, object: Object) -> bool {
        let slot = usize::from(slot);
        let is_free = self.now[slot] == Now::Absent;
        if is_free {
            let first = *self.history[slot].get_or_insert(object);
            // Only a broken rule puts anything else than a takeover there, and no start reads it.
            self.now[slot] = if first == object {
                Now::First
            } else {
                Now::Stray(object.writer())
            };
        }
        is_free
    }

    /// The latest state that has a manifest.
    pub fn newest(&self) -> Option<Snapshot> {
        let listed = self.snapshots.iter().filter(|it| it.manifest == Stored::Present);
        listed.max_by_key(|it| it.slot).copied()
    }

    /// Its slot, or 0.
    pub fn newest_slot(&self) -> u8 {
        self.newest().map_or(0, |it| it.slot)
    }
}
