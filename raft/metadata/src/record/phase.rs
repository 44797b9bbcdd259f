//! Whether a channel takes streams, and who looks after the objects of one that has retired.

use millrace_api::id::ChannelId;

use super::ChannelRecord;

/// ```text
///  open ── CloseChannel ──► closing ── RetireChannel ──► retired
///    ▲                         │                            │
///    └───── ReopenChannel ─────┴────────────────────────────┘
/// ```
///
/// Every channel is open below cluster version 3. `pinned` is that of [`CloseChannel`](crate::command::CloseChannel).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ChannelPhase {
    #[default]
    Open,
    /// No stream is activated on it or offered to it. Its owner hands the remaining ones over.
    Closing { pinned: bool },
    /// It has no owner, no stream and nothing to replay. The row keeps the counters, so that no object name is used twice.
    Retired { pinned: bool },
}

impl ChannelPhase {
    pub fn is_open(self) -> bool {
        self == Self::Open
    }

    pub fn is_closing(self) -> bool {
        matches!(self, Self::Closing { .. })
    }

    pub fn is_retired(self) -> bool {
        matches!(self, Self::Retired { .. })
    }

    pub fn is_pinned(self) -> bool {
        matches!(
            self,
            Self::Closing { pinned: true } | Self::Retired { pinned: true }
        )
    }

    /// As shown to operators.
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Closing { .. } => "closing",
            Self::Retired { .. } => "retired",
        }
    }
}

/// The open channel whose owner compacts the objects of a retired one. `None` unless `channel` is retired.
///
/// A class always has an open channel, so there is always an heir. It changes with the set of open channels, which is
/// harmless: of two compactions of one segment, only the first replaces it.
pub fn heir(all: &[ChannelRecord], channel: ChannelId) -> Option<ChannelId> {
    let retired = all
        .iter()
        .find(|it| it.channel == channel && it.phase.is_retired())?;
    let open = || {
        all.iter()
            .filter(|it| it.class == retired.class && it.phase.is_open())
    };
    let at = (channel.0 as usize).checked_rem(open().count())?;
    open().nth(at).map(|it| it.channel)
}
