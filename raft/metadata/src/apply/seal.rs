//! The end of an epoch.
//!
//! Epochs are sealed oldest first. So of the unsealed ones only the oldest can have been activated or have adopted
//! anything, and all that follow it are void. The numbers of a verdict must fit what the epoch is known to hold: a
//! recovery that counted otherwise is refused.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::Epoch;

use super::Outcome;
use super::channel::{channel, epoch};
use crate::command::{EpochSealed, Response, SealEpoch};
use crate::record::{EpochState, Seal};
use crate::refused::Refused;
use crate::state::table::{Channels, Epochs};
use crate::state::txn::Txn;

pub fn seal(txn: &mut Txn<'_>, c: &SealEpoch, index: u64) -> Outcome<Response> {
    let mut row = channel(txn, c.channel)?;
    let stale_counts = planted(Bug::SealIsStale);
    if (c.by != row.epoch || row.owner.is_none()) && !stale_counts {
        return Err(Refused::EpochMoved {
            channel: c.channel,
            epoch: row.epoch,
        }
        .into());
    }
    if c.epoch.0 == 0 || c.epoch >= c.by {
        return Err(Refused::Invalid("an epoch is sealed by a later one".into()).into());
    }
    if c.epoch <= row.sealed_through && !stale_counts {
        return recorded(txn, c);
    }
    let oldest = Epoch(row.sealed_through.0 + 1);
    if c.epoch > oldest {
        return Err(Refused::SealOutOfOrder {
            channel: c.channel,
            oldest,
        }
        .into());
    }
    let mut sealed = epoch(txn, c.channel, c.epoch)?;
    must_fit(&sealed, c)?;
    if c.adopted > 0 {
        let mut by = epoch(txn, c.channel, c.by)?;
        if by.adopted > 0 || by.activated {
            return Err(Refused::Invalid(format!("epoch {} has adopted already", c.by)).into());
        }
        by.adopted = c.adopted;
        txn.write::<Epochs>(&(c.channel, c.by), &by);
    }
    sealed.seal = Some(Seal {
        end: c.end,
        by: c.by,
        adopted: c.adopted,
        log_index: index,
    });
    row.sealed_through = row.sealed_through.max(c.epoch);
    txn.write::<Epochs>(&(c.channel, c.epoch), &sealed);
    txn.write::<Channels>(&c.channel, &row);
    Ok(Response::EpochSealed(EpochSealed {
        end: c.end,
        by: c.by,
        adopted: c.adopted,
    }))
}

/// The epoch is sealed already, and that stands. The same verdict again gets the same answer; another one is refused
/// with the recorded verdict.
fn recorded(txn: &Txn<'_>, c: &SealEpoch) -> Outcome<Response> {
    use crate::state::table::ReadTable;
    let seal = txn
        .row::<Epochs>(&(c.channel, c.epoch))?
        .and_then(|state| state.seal);
    let Some(Seal { end, by, adopted, .. }) = seal else {
        let message = format!("epoch {} of channel {} was forgotten", c.epoch, c.channel);
        return Err(Refused::Invalid(message).into());
    };
    if (end, by, adopted) == (c.end, c.by, c.adopted) {
        return Ok(Response::EpochSealed(EpochSealed { end, by, adopted }));
    }
    Err(Refused::AlreadySealed {
        channel: c.channel,
        epoch: c.epoch,
        end,
        by,
        adopted,
    }
    .into())
}

fn must_fit(sealed: &EpochState, c: &SealEpoch) -> Outcome<()> {
    let kept = c.end.0.checked_add(c.adopted);
    let fits = if sealed.activated {
        // At least what it adopted.
        kept.is_some_and(|kept| kept >= sealed.adopted)
    } else {
        // Exactly what it adopted, which is nothing for a void epoch.
        kept == Some(sealed.adopted)
    };
    if fits {
        Ok(())
    } else {
        let message = format!(
            "epoch {} holds {} adopted slots{}, which does not fit end {} with {} adopted",
            c.epoch,
            sealed.adopted,
            if sealed.activated { " and its own" } else { "" },
            c.end,
            c.adopted
        );
        Err(Refused::Invalid(message).into())
    }
}
