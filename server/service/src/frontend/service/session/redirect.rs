//! Follows a stream to its next channel while the old one still owes acknowledgements.

use std::pin::pin;

use super::Shared;
use crate::channel::handle::Pending;
use crate::channel::message::{AppendAck, Refusal, SessionGate};
use crate::channel::redirect::Redirect;
use crate::error::ServiceError;
use crate::frontend::service::append::settled;

impl Shared {
    /// Waits for the answer to the oldest input. If later inputs are redirected meanwhile, it sends them on.
    pub(super) async fn answer(
        &self,
        reply: Pending<AppendAck>,
        gate: &SessionGate,
    ) -> Result<Result<AppendAck, Refusal>, ServiceError> {
        let mut answer = pin!(settled(reply, self.admission.timeout));
        let redirect = tokio::select! {
            biased;
            answer = &mut answer => return answer,
            redirect = gate.redirected() => redirect,
        };
        // Boxed, since it is rare.
        Box::pin(self.follow(redirect)).await;
        answer.await
    }

    /// Only saves time: an input that this does not send is sent when it is the oldest.
    async fn follow(&self, redirect: Redirect) {
        let mut under_way = self.under_way.lock().await;
        let Ok(Some(channel)) = self.frontend.channels.get(redirect.to) else {
            return;
        };
        let Some(first) = under_way.redirect(redirect.number, channel) else {
            return;
        };
        for index in first..under_way.inputs.len() {
            let batch = self.batch_of(&under_way.inputs[index]);
            let entry = self.audited(&batch).await;
            // Waiting for room would delay the acknowledgements of the earlier inputs.
            let Some(permit) = self.admission.at_once(self.holder, &batch) else {
                return;
            };
            self.send_again(&mut under_way, index, batch, permit, entry).await;
        }
    }
}
