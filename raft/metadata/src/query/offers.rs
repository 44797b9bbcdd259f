//! Offers of streams to other channels.

use millrace_api::id::{ChannelId, Epoch, StreamId};

use super::View;
use crate::error::StoreError;
use crate::record::{Offer, StreamRecord};
use crate::state::table::{Channels, ReadTable};

impl View<'_> {
    /// The stream's offer, if its move can still complete. `None` does not prove that an offer is void: only
    /// [`WithdrawOffer`](crate::command::WithdrawOffer) does.
    pub fn standing_offer(&self, stream: StreamId) -> Result<Option<Offer>, StoreError> {
        match self.stream_by_id(stream)? {
            Some(stream) => self.standing_offer_of(&stream),
            None => Ok(None),
        }
    }

    /// [`View::standing_offer`] for a record of this state.
    pub fn standing_offer_of(&self, stream: &StreamRecord) -> Result<Option<Offer>, StoreError> {
        let open = stream.open.filter(|_| stream.deletion.is_none());
        let Some((open, offer)) = open.and_then(|open| Some((open, open.offer?))) else {
            return Ok(None);
        };
        let stands = self.is_owned_in(open.channel, offer.from_epoch)?
            && self.is_owned_in(offer.to, offer.to_epoch)?;
        Ok(stands.then_some(offer))
    }

    fn is_owned_in(&self, channel: ChannelId, epoch: Epoch) -> Result<bool, StoreError> {
        let row = self.state.row::<Channels>(&channel)?;
        Ok(row.is_some_and(|row| row.epoch == epoch && row.owner.is_some()))
    }
}
