//! A request of the API, and who sends it.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::response::Response;
use millrace_server_service::access::Access;
use serde::Serialize;

use super::{App, headers, links, operation};
use crate::intake::BodyBudget;
use crate::web::failure::Failure;
use crate::web::{media, reply};

/// The first argument of every handler, so that nobody hears what else is wrong with a request before it is known who
/// they are. The only other way to the service is [`links::read`].
pub(super) struct Call {
    pub frontend: Access,
    pub bodies: BodyBudget,
}

impl FromRequestParts<App> for Call {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Failure> {
        let operation = operation::of(parts);
        if links::credential(&parts.uri).is_some() {
            return Err(app.entrance.refuse_link(&parts.extensions, operation).into());
        }
        let frontend = app
            .entrance
            .admit(&parts.headers, &parts.extensions, operation)
            .await?
            .importing(headers::import(&parts.headers)?);
        Ok(Self::new(frontend, parts))
    }
}

impl Call {
    pub fn new(frontend: Access, parts: &Parts) -> Self {
        let bodies = BodyBudget::new(frontend.memory(), frontend.payer(), &parts.extensions);
        Self { frontend, bodies }
    }

    /// The response with a list, which may be long. It counts for the caller until it is sent.
    pub fn list(&self, list: &impl Serialize) -> Result<Response, Failure> {
        let body = millrace_api::json::to_vec(list);
        Ok(reply::counted(&self.frontend.responses(), media::JSON, body)?)
    }
}
