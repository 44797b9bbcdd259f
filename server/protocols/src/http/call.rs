//! A request of the API, and who sends it.

use axum::extract::FromRequestParts;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use millrace_api::access::Operation;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_service::access::Access;
use serde::Serialize;

use super::{App, headers, links};
use crate::intake::BodyBudget;
use crate::web::failure::Failure;
use crate::web::{media, reply};

/// The first argument of every handler, so that nobody hears what else is wrong with a request before it is known who
/// they are. The only other way to the service is [`links::read`].
pub(super) struct Call {
    pub access: Access,
    operation: Option<Operation>,
    budget: BodyBudget,
}

impl FromRequestParts<App> for Call {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Failure> {
        if links::credential(&parts.uri).is_some() {
            return Err(app.entrance.refuse_link(parts, app.operation).into());
        }
        let access = app.entrance.authenticate(parts, app.operation).await?;
        Ok(Self::new(
            access.importing(headers::import(&parts.headers)?),
            app,
            parts,
        ))
    }
}

impl Call {
    pub fn new(access: Access, app: &App, parts: &Parts) -> Self {
        Self {
            budget: BodyBudget::new(access.memory(), access.payer(), &parts.extensions),
            operation: app.operation,
            access,
        }
    }

    /// Checks the route's operation against the names in the request's head, and returns the budget that reading the body
    /// takes.
    pub fn authorize(
        &self,
        basin: Option<&BasinName>,
        stream: Option<&StreamName>,
    ) -> Result<BodyBudget, Failure> {
        if let Some(operation) = self.operation {
            self.access.authorize(operation, basin, stream)?;
        }
        Ok(self.budget.clone())
    }

    /// Takes the configuration for a stream that the request creates automatically.
    pub fn read_stream_config(&mut self, headers: &HeaderMap) -> Result<(), Failure> {
        self.access.set_stream_config(headers::stream_config(headers)?);
        Ok(())
    }

    /// The response with a list, which may be long. It counts for the caller until it is sent.
    pub fn list(&self, list: &impl Serialize) -> Result<Response, Failure> {
        let body = millrace_api::json::to_vec(list);
        Ok(reply::counted(&self.access.responses(), media::JSON, body)?)
    }
}
