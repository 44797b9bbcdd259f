//! Follows a stream to its next channel while the old one still owes acknowledgements.

use std::pin::pin;

use millrace_server_base::error::ServiceError;
use millrace_server_channel::handle::Pending;
use millrace_server_channel::message::{AppendAck, Refusal, SessionGate};
use millrace_server_channel::redirect::Redirect;

use super::Shared;
use crate::operations::append::settled;

impl Shared {
    /// Waits for the answer to the oldest input. If later inputs are redirected meanwhile, it sends them on.
    pub(super) async fn answer(
        &self,
        reply: Pending<AppendAck>,
        gate: &SessionGate,
    ) -> Result<Result<AppendAck, Refusal>, ServiceError> {
        let mut answer = pin!(settled(reply, self.admission.timeout));
        // Boxed, since it is rare.
        let followed = async { Box::pin(self.follow(gate.redirected().await)).await };
        tokio::select! {
            biased;
            answer = &mut answer => return answer,
            () = followed => {}
        }
        answer.await
    }

    /// Only saves time, and may be cancelled: when an input that it has not sent is the oldest, that one and all later ones
    /// are sent. It must not be resumed, because new inputs have been refused for the gap by then.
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
            // Room becomes free as the old owner's other refusals arrive.
            let Ok(permit) = self.admission.permit(self.holder(&under_way, None), &batch).await else {
                return;
            };
            self.send_again(&mut under_way, index, batch, permit, entry).await;
        }
    }
}
