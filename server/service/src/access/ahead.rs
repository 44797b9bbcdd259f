//! What is settled before a request's body is read: whether its sender may do such a thing, and whose memory it takes.

use millrace_api::access::Operation;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Account, Client, Memory};

use super::Access;
use crate::operations::{ReadMemory, Rendering};

impl Access {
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

    /// The caller's share of the memory for responses.
    pub fn responses(&self) -> Account {
        self.memory().responses.of(self.payer())
    }

    pub fn read_memory(&self, rendering: Rendering) -> ReadMemory {
        self.frontend.read_memory(self.payer(), rendering)
    }
}
