//! How the network service finds the member: before it has started, while it forms a group, and afterwards.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;

use super::{Meta, Shared};
use crate::identity::Identity;

/// Shared between a member, by its options, and the network service of the node. Empty until [`Meta::open`] has opened
/// the directory. Does not keep the member alive.
#[derive(Clone, Default)]
pub struct MemberSlot {
    inner: Arc<RwLock<State>>,
}

#[derive(Default)]
struct State {
    identity: Option<Identity>,
    member: Weak<Shared>,
}

impl std::fmt::Debug for MemberSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MemberSlot").field(&self.identity()).finish()
    }
}

impl MemberSlot {
    /// For calls in the name of a member that does not run.
    pub fn of_stopped(identity: Identity) -> Self {
        let slot = Self::default();
        slot.introduce(identity);
        slot
    }

    /// The slot of a member that has started.
    pub fn of(meta: &Meta) -> Self {
        let slot = Self::default();
        slot.set(meta.shared.identity, &meta.shared);
        slot
    }

    /// Who this member is; `None` until its directory is open.
    pub fn identity(&self) -> Option<Identity> {
        self.inner.read().identity
    }

    /// The member; `None` before it has started and after its last handle was dropped. The handle does not keep the
    /// member running, but it keeps the directory locked, so do not keep it.
    pub fn member(&self) -> Option<Meta> {
        let state = self.inner.read();
        state.member.upgrade().map(|shared| Meta::new(shared, None))
    }

    /// The directory is open. The member answers who it is from now on, and nothing else yet.
    pub(super) fn introduce(&self, identity: Identity) {
        let mut state = self.inner.write();
        state.identity = Some(identity);
    }

    pub(super) fn set(&self, identity: Identity, member: &Arc<Shared>) {
        let mut state = self.inner.write();
        state.identity = Some(identity);
        state.member = Arc::downgrade(member);
    }
}
