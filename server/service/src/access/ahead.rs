//! What is settled before a request's body is read: whether its sender may do such a thing, and whose memory it takes.
//!
//! A single gRPC append is checked this early only against its token's rates.

use millrace_api::access::Operation;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::compression_budget::CompressionBudget;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::{Limited, StorageRoom};
use millrace_server_base::memory::{Account, Client, Memory};

use super::Access;
use crate::operations::durable::PATIENCE;
use crate::operations::{ReadMemory, Rendering};

/// The limits that an append must pass before its body is decompressed and parsed. It is charged later.
#[derive(Clone)]
pub struct AppendGate {
    limited: Limited,
    /// Set if the request waits for its rate, which it does until the node stops.
    waits: Option<Lifecycle>,
}

impl AppendGate {
    /// Passes a body of this length. If storage is full, returns that limit: only a trim or a close can succeed then.
    pub async fn pass(&self, bytes: usize) -> Result<Option<StorageRoom>, ServiceError> {
        match &self.waits {
            None => self.limited.may_append(bytes as u64)?,
            Some(lifecycle) => tokio::select! {
                biased;
                allowed = self.limited.may_append_within(bytes as u64, PATIENCE) => allowed?,
                () = lifecycle.refusing() => return Err(ServiceError::draining()),
            },
        }
        Ok(self.limited.storage_room()?.filter(|room| room.bytes == 0))
    }

    /// See [`Limited::charge_malformed`].
    pub fn charge_malformed(&self, bytes: usize) {
        self.limited.charge_malformed(bytes);
    }
}

impl Access {
    /// For an append that is authorized. `None` if it has no limits.
    pub fn append_gate(&self, basin: &BasinName, stream: &StreamName) -> Option<AppendGate> {
        let limited = self.limited(basin, &self.ctx.caller.whole(stream).ok()?)?;
        Some(AppendGate { limited, waits: None })
    }

    /// The same for a producer, which waits for its rate.
    pub fn producer_gate(&self, basin: &BasinName, stream: &StreamName) -> Option<AppendGate> {
        let mut gate = self.append_gate(basin, stream)?;
        gate.waits = Some(self.frontend.lifecycle().clone());
        Some(gate)
    }

    /// Refuses an append by the token's rates alone, for a request whose stream is not known yet.
    pub fn check_token_rates(&self) -> Result<(), ServiceError> {
        self.frontend.limits.may_append(self.ctx.caller.lineage())
    }

    /// Refuses an operation as far as the names in a request's head allow. The operation itself checks again.
    pub fn authorize(
        &self,
        operation: Operation,
        basin: Option<&BasinName>,
        stream: Option<&StreamName>,
    ) -> Result<(), ServiceError> {
        match (basin, stream) {
            (Some(basin), Some(stream)) => {
                let stream = self.enter(operation, basin, stream)?;
                if operation == Operation::Append {
                    self.frontend.hold_on_arrival(&self.ctx, basin, &stream);
                }
                Ok(())
            }
            _ if self.ctx.caller.may_somewhere(operation, basin) => Ok(()),
            // This refuses too, and tells the audit.
            _ => self.may(operation, basin, None, None),
        }
    }

    /// Whose share of memory the caller takes.
    pub fn payer(&self) -> Client {
        self.ctx.client()
    }

    pub fn memory(&self) -> &Memory {
        self.frontend.memory()
    }

    pub fn compression_budget(&self) -> &CompressionBudget {
        &self.frontend.compression_budget
    }

    /// The caller's share of the memory for responses.
    pub fn responses(&self) -> Account {
        self.memory().responses.of(self.payer())
    }

    pub fn read_memory(&self, rendering: Rendering) -> ReadMemory {
        self.frontend.read_memory(self.payer(), rendering)
    }
}
