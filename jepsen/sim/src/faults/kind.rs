//! Kinds of fault, and which can be there at the same time.

/// Kinds of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, clap::ValueEnum)]
pub enum Kind {
    /// A process ends at once, and starts again later.
    Crash,
    /// All processes end at the same time.
    CrashAll,
    /// A machine loses power, and what was not synced.
    PowerLoss,
    /// All machines do.
    PowerLossAll,
    /// A process is asked to stop, and started again when it has.
    Restart,
    /// All processes are, one after the other.
    RestartRolling,
    /// A node gets the later release in a cluster that is being upgraded, or goes back to the earlier one; somebody may
    /// finalise the upgrade then.
    Release,
    /// Whatever a process sends or is sent is late, as when it is suspended and goes on where it stood.
    Pause,
    /// What is sent between a node and the other nodes is late, as when it is sent again and again.
    Hold,
    /// What is sent between a node and the other nodes is lost, and connections break.
    Partition,
    /// The same for one direction only.
    OneWay,
    /// Connections between a node and the other nodes are reset and refused, although it runs.
    Refuse,
    /// All machines are suspended for 2.5 seconds: their clocks jump, and their timers are late. Drawn in the series
    /// `false-alarm`.
    Stall,
    /// Nobody can connect to a node's forward port. Its own connections work.
    ForwardCut,
    /// The same for its cluster port, so its replica stands still.
    ClusterCut,
    /// What a node sends to the others takes long, or what they send to it, or its answers to clients.
    Lag,
    /// What is sent between a node and clients is late.
    HoldClients,
    /// The store fails some requests, and loses some answers.
    StoreFlaky,
    /// The store takes long.
    StoreSlow,
    /// What a node and the store send each other is late.
    StoreHold,
    /// A node does not reach the store.
    StoreCut,
    /// The store answers nobody.
    StoreDown,
    /// An Express zone answers nobody.
    ZoneDark,
    /// Two of the three do not.
    ZonesDark,
    /// A node does not reach an Express zone.
    ZoneCut,
    /// An Express zone takes long.
    ZoneSlow,
    /// An Express zone fails some requests, and loses some answers.
    ZoneFlaky,
    /// What a node and an Express zone send each other is late.
    ZoneHold,
    /// The store of an Express zone is lost or given up, and replaced by an empty one.
    ZoneReplaced,
    /// The same by its URL alone: no setting changes, and no node is restarted.
    ZoneRelocated,
    /// A wall clock is set.
    ClockStep,
    /// A wall clock is weeks ahead or behind, and is then corrected. Drawn in the series `wrong-clock`.
    ClockWrong,
    /// The leader of the metadata group hands over, or a node has no vote for a while.
    Membership,
    /// A stream is handed over to another channel. Drawn in the series `handover`.
    Move,
    /// A node is drained, and takes channels again later. Drawn in the series `handover`.
    Drain,
    /// A few streams move at the same time, there and back; a move that fails is asked for again.
    Moves,
    /// An operator retires a channel.
    Retire,
    /// Late copies of recent commands of moves and retirements reach the leader.
    Echo,
    /// A worker starts. In the end it is asked to stop, is killed, or stays.
    Worker,
    /// The same for a cache, whose bucket may be empty or another cell's.
    Cache,
    /// An operator tries to give a worker a vote.
    Promote,
    /// A node's creates of chunks are late. Its other requests are not.
    ChunkHold,
    /// They are lost.
    ChunkCut,
    /// A node's creates of segment objects are late.
    SegmentHold,
    /// With the metadata in the store: a process starts on another machine, whatever the running one does.
    Takeover,
    /// A process's creates in the metadata log are late, even if it ends. Its other requests are not.
    LogHold,
    /// A process's next create in the metadata log lands without an answer. Then it does not reach the store.
    LogCut,
    /// A process crashes, and the next one reaches no store, so it stays starting. Drawn in the series `unwell`, like the
    /// next three.
    StaysStarting,
    /// A node is restarted with a wrong port in `forward-advertise`, and later with the right one.
    WrongForward,
    /// The same for `cluster-advertise`.
    WrongCluster,
    /// A node crashes every few seconds.
    CrashLoop,
    /// The store says of a create that it was done, and throws away what stood there. No store may do that: whoever
    /// looks for faults must find this one. Never drawn.
    StoreLies,
}

impl Kind {
    /// Those that a cluster has to stand, but for those of Express zones and of upgrades.
    pub fn fair() -> Vec<Self> {
        let all = <Self as clap::ValueEnum>::value_variants().iter().copied();
        all.filter(|kind| {
            !matches!(kind, Self::StoreLies | Self::Release | Self::Move | Self::Drain)
                && !matches!(kind, Self::ChunkHold | Self::ChunkCut | Self::SegmentHold)
                && !matches!(kind, Self::ClockWrong | Self::Stall)
                && !kind.is_of_a_port()
                && !Self::UNWELL.contains(kind)
                && !kind.is_elastic()
                && !kind.is_of_zones()
                && !kind.needs_standalone()
        })
        .collect()
    }

    /// The states in which a node runs, but is not fit for every role.
    pub const UNWELL: [Self; 5] = [
        Self::StaysStarting,
        Self::Drain,
        Self::WrongForward,
        Self::WrongCluster,
        Self::CrashLoop,
    ];

    /// The faults that apply to a standalone node with its metadata in the store.
    pub const STANDALONE: [Self; 13] = [
        Self::Crash,
        Self::Restart,
        Self::Pause,
        Self::HoldClients,
        Self::StoreFlaky,
        Self::StoreSlow,
        Self::StoreHold,
        Self::StoreCut,
        Self::StoreDown,
        Self::ClockStep,
        Self::Takeover,
        Self::LogHold,
        Self::LogCut,
    ];

    /// Whether it is a change of an elastic cell. Any number of these can be there at the same time.
    pub fn is_elastic(self) -> bool {
        self.area() == Self::Moves.area()
    }

    /// These are drawn apart.
    pub fn is_of_a_port(self) -> bool {
        matches!(self, Self::ForwardCut | Self::ClusterCut)
    }

    /// Whether it needs machines besides those of the members.
    pub fn needs_guests(self) -> bool {
        matches!(self, Self::Worker | Self::Cache)
    }

    /// Whether it exists only with the metadata in the store.
    pub fn needs_standalone(self) -> bool {
        matches!(self, Self::Takeover | Self::LogHold | Self::LogCut)
    }

    /// Those of Express zones, but for `ZoneRelocated`, which is drawn apart.
    pub fn of_zones() -> Vec<Self> {
        let all = <Self as clap::ValueEnum>::value_variants().iter().copied();
        all.filter(|kind| kind.is_of_zones() && *kind != Self::ZoneRelocated)
            .collect()
    }

    pub fn is_of_zones(self) -> bool {
        self.area() == Self::ZoneReplaced.area() || self.area() == Self::ZoneDark.area()
    }

    /// Whether it is about a zone, whatever node asks it.
    pub(super) fn is_of_a_zone_alone(self) -> bool {
        self.is_of_zones() && !matches!(self, Self::ZoneCut | Self::ZoneHold)
    }

    /// Whether both cannot be there at the same time: they disturb the same.
    pub(super) fn collides(self, other: Self) -> bool {
        let (a, b) = (self.area(), other.area());
        // A process that is suspended is cut off from everybody, and is not started or stopped.
        let everywhere = |area: u8| area == Self::Pause.area();
        let takes_part = |area: u8| matches!(area, 0 | 1 | 2 | 4 | 8);
        (a == b && !self.is_elastic()) || (everywhere(a) && takes_part(b)) || (everywhere(b) && takes_part(a))
    }

    fn area(self) -> u8 {
        match self {
            Self::Crash
            | Self::CrashAll
            | Self::PowerLoss
            | Self::PowerLossAll
            | Self::Restart
            | Self::RestartRolling
            | Self::StaysStarting
            | Self::WrongForward
            | Self::WrongCluster
            | Self::CrashLoop
            | Self::Release => 0,
            Self::Hold | Self::Partition | Self::OneWay | Self::Refuse => 1,
            Self::HoldClients => 2,
            Self::StoreFlaky | Self::StoreSlow | Self::StoreLies => 3,
            Self::StoreCut | Self::StoreDown | Self::StoreHold | Self::LogCut => 4,
            Self::ClockStep | Self::ClockWrong | Self::Stall => 5,
            Self::Membership => 6,
            Self::Pause => 7,
            // One zone at a time.
            Self::ZoneDark
            | Self::ZonesDark
            | Self::ZoneCut
            | Self::ZoneSlow
            | Self::ZoneFlaky
            | Self::ZoneHold => 8,
            // Another one may be dark meanwhile.
            Self::ZoneReplaced | Self::ZoneRelocated => 9,
            Self::Lag => 10,
            Self::Move => 11,
            Self::Drain => 12,
            Self::Takeover => 13,
            Self::LogHold => 14,
            Self::Moves | Self::Retire | Self::Echo | Self::Worker | Self::Cache | Self::Promote => 15,
            Self::ChunkHold | Self::ChunkCut => 16,
            Self::SegmentHold => 17,
            Self::ForwardCut | Self::ClusterCut => 18,
        }
    }
}
