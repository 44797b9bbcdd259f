//! What the first owner, leaders and metadata know.

/// A lease runs for so many ticks by the clock of its node.
pub const TTL: u8 = 2;
/// Ticks that this clock may lose meanwhile.
pub const DRIFT: u8 = 1;
/// After so many ticks a lease has run out by any clock. Nothing is counted further.
pub const OVER: u8 = TTL + DRIFT;
/// A lease is fresh for so many ticks by the clock of its node.
pub const FRESH: u8 = 1;
/// After so many ticks it is stale by any clock.
pub const STALE: u8 = FRESH + DRIFT;

/// Leaders of the metadata group, each in a term of its own.
pub const LEADERS: usize = 3;
/// Members of the metadata group that vote. Two of them elect a leader, and prove that it leads.
pub const VOTERS: usize = 3;
/// Heartbeats that are on their way at a time.
pub const BEATS: usize = 2;

/// The program of the first owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Release {
    /// Answers for as long as its lease is valid.
    Previous,
    /// Answers while its lease is fresh, and holds its answers otherwise.
    Current,
}

/// An answer that the first owner made while a later owner served. No other held answer can be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StaleAnswer {
    None,
    Held,
    Sent,
}

/// A heartbeat of the first owner, and what came of it. Ages are ticks since it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub enum Beat {
    #[default]
    None,
    Sent {
        age: u8,
    },
    /// It has arrived, and then the leader has proved that it leads.
    Confirmed {
        age: u8,
        leader: u8,
    },
    /// The answer is on its way.
    Granted {
        age: u8,
    },
}

/// What a leader has done about the first owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Standing {
    #[default]
    Granted,
    Condemned,
    /// Condemned, expired, and not remembered any more.
    Forgotten,
}

/// A leader's account of the first owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Account {
    /// Ticks since the last grant, or since an earlier leader can have granted.
    pub silence: u8,
    pub standing: Standing,
}

/// Who may own the channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Life {
    First,
    /// The next one of the same node.
    Next,
    /// That of another node.
    Other,
}

/// The first owner, the leaders of the metadata group, and what the group has decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    /// `None` before the first step.
    pub release: Option<Release>,
    pub answer: StaleAnswer,
    /// Whether each heartbeat was sent after that answer was made.
    pub after_answer: [bool; BEATS],
    /// Age of the heartbeat that the first owner has its lease from.
    pub lease: u8,
    pub beats: [Beat; BEATS],
    /// The first owner takes the channel for its own.
    pub serves: bool,
    /// Its process has ended.
    pub ended: bool,
    /// It has given its first epoch back, which is not decided yet.
    pub releasing: bool,

    /// Who leads. Those before may not know it.
    pub leader: u8,
    pub accounts: [Account; LEADERS],
    /// Ticks since each voter last answered a leader.
    pub voters: [u8; VOTERS],
    /// What voters have said of that to somebody whom they do not follow yet.
    pub said: Option<u8>,
    /// The leader who has written an expiry into the log that is not decided yet.
    pub logged: Option<u8>,

    pub owner: Option<Life>,
    /// The first owner has begun a second epoch.
    pub again: bool,
    /// The first owner's life has expired, or another was registered.
    pub over: bool,
    /// The next life is registered.
    pub registered: bool,
    /// The next life, and the other node, have begun to answer. They never stop.
    pub began: [bool; 2],
}

impl State {
    /// The first owner has a lease from a leader before the first, whose term begins.
    pub fn initial() -> Self {
        Self {
            release: None,
            answer: StaleAnswer::None,
            after_answer: [false; BEATS],
            lease: 0,
            beats: [Beat::None; BEATS],
            serves: true,
            ended: false,
            releasing: false,
            leader: 0,
            accounts: Default::default(),
            voters: [0; VOTERS],
            said: None,
            logged: None,
            owner: Some(Life::First),
            again: false,
            over: false,
            registered: false,
            began: [false; 2],
        }
    }
}
