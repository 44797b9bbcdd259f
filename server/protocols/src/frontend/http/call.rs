//! A request of the API, and who sends it.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use millrace_api::access::Operation;
use millrace_api::name::{BasinName, StreamName};

use super::{App, operation};
use crate::frontend::access::Access;
use crate::frontend::web::body::BodyBudget;
use crate::frontend::web::failure::Failure;

/// The first argument of every handler, so that nobody hears what else is wrong with a request before it is known who
/// they are. There is no other way to the service.
pub(super) struct Call {
    pub frontend: Access,
    pub bodies: BodyBudget,
}

impl FromRequestParts<App> for Call {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Failure> {
        let operation = operation::of(parts);
        Ok(Self {
            frontend: app
                .entrance
                .admit(&parts.headers, &parts.extensions, operation)
                .await?,
            bodies: app.bodies.clone(),
        })
    }
}

impl Call {
    /// See [`Access::first_of`].
    pub fn first_of(
        &self,
        failure: Failure,
        operation: Operation,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Failure {
        failure.map(|error| self.frontend.first_of(error, operation, basin, stream))
    }
}
