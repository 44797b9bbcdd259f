//! Ties a lease to bytes, so that it ends when the last buffer has let go of them.

use std::sync::Arc;

use bytes::Bytes;

use super::{Account, Lease};
use crate::error::ServiceError;

/// What a connection needs to queue a piece of a response, beside its bytes.
const OVERHEAD_BYTES: usize = 256;

/// A lease that ends with the last of its clones and of the bytes that it is attached to.
#[derive(Clone)]
pub struct Held {
    _lease: Arc<Lease>,
}

struct Attached {
    bytes: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Attached {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Held {
    pub fn new(lease: Lease) -> Self {
        Self {
            _lease: Arc::new(lease),
        }
    }

    /// The memory that the chunks of a response take.
    pub fn size_of(chunks: &[Bytes]) -> usize {
        chunks.iter().map(Bytes::len).sum::<usize>() + OVERHEAD_BYTES
    }

    /// Attaches the lease to the chunks of a response, and gives back what they do not need.
    pub fn until_sent(lease: Lease, chunks: &mut [Bytes]) -> Self {
        Self::until_sent_with(lease, chunks, 0)
    }

    /// The same, but keeps `extra` bytes for data that wait behind the chunks.
    pub fn until_sent_with(mut lease: Lease, chunks: &mut [Bytes], extra: usize) -> Self {
        lease.shrink(Self::size_of(chunks) + extra);
        let held = Self::new(lease);
        // Chunks leave in order.
        if let Some(last) = chunks.iter_mut().rfind(|chunk| !chunk.is_empty()) {
            *last = held.attach(std::mem::take(last));
        }
        held
    }

    /// Counts a response that is built already, or refuses it.
    pub fn now(account: &Account, response: &mut Bytes) -> Result<Self, ServiceError> {
        let chunks = std::slice::from_mut(response);
        let lease = account.lease_now(Self::size_of(chunks))?;
        Ok(Self::until_sent(lease, chunks))
    }

    /// The same bytes, not copied. The lease lasts as long as any part of them.
    pub fn attach(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Attached {
            bytes,
            _held: self.clone(),
        })
    }
}
