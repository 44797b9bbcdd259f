//! Proposals of the commands that cluster version 3 has replaced.

use millrace_metadata::command::{CheckState, Command, CompareState, StateChecksum};
use millrace_metadata::version::Feature;

use super::Meta;
use crate::error::MetaError;

impl Meta {
    /// Has every replica compare its state with the leader's at one index, and answers the leader's checksum. A replica
    /// with another checksum fails, with a message that names the index and both checksums. Every replica reads its
    /// whole state for this, and applies nothing meanwhile.
    pub async fn compare_state(&self) -> Result<StateChecksum, MetaError> {
        let computed = self.propose(CompareState {}).await?;
        self.propose(CheckState { computed }).await?;
        Ok(computed)
    }

    /// Keeps the records of a move that began before the upgrade to version 3 out of the log. The command itself has to get
    /// there, because only the log can say whether an earlier copy applied. It is refused whatever it carries.
    pub(super) fn without_outdated_records(&self, mut command: Command) -> Result<Command, MetaError> {
        if let Command::MoveStream(c) = &mut command
            && self.version()?.has(Feature::SpeculativeMoves)
        {
            c.frames = Vec::new();
        }
        Ok(command)
    }
}
