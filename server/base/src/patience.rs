//! Steps of a start that need the metadata group. One that has no leader for the moment is no reason to end.

use std::fmt::Display;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_raft::error::MetaError;
use tokio::time::sleep;

use crate::error::ServiceError;

const PAUSE: Duration = Duration::from_millis(200);

pub trait MayPass: Display {
    /// Whether the same step may succeed later.
    fn may_pass(&self) -> bool;
}

impl MayPass for MetaError {
    fn may_pass(&self) -> bool {
        self.retryable()
    }
}

impl MayPass for ServiceError {
    fn may_pass(&self) -> bool {
        // What a disk says does not pass. Nor does `Importing`: an import ends only once the node serves.
        matches!(self, Self::Code { code, .. } if code.retryable() && *code != ErrorCode::Storage)
    }
}

/// Takes a step until it succeeds or fails for good. It may be taken twice: an outcome is not always known.
pub async fn retry<T, E: MayPass, F>(mut step: impl FnMut() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut told = false;
    loop {
        match step().await {
            Err(error) if error.may_pass() => {
                if !told {
                    tracing::warn!(%error, "startup is waiting for the metadata group");
                    told = true;
                }
            }
            done => return done,
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_what_may_pass_is_waited_for() {
        let taken = Cell::new(0);
        let step = |last: Result<(), MetaError>| {
            taken.set(0);
            let taken = &taken;
            retry(move || {
                taken.set(taken.get() + 1);
                let outcome = match taken.get() {
                    1 => Err(MetaError::Retry("no leader".into())),
                    2 => Err(MetaError::Unknown("no answer".into())),
                    _ => last.clone(),
                };
                async { outcome }
            })
        };
        assert!(step(Ok(())).await.is_ok());
        let over = step(Err(MetaError::Closed("the disk is full".into()))).await;
        assert!(matches!(over, Err(MetaError::Closed(_))) && taken.get() == 3);
    }
}
