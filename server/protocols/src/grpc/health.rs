//! `grpc.health.v1.Health`: either all services of the node serve, or none does.

use futures::StreamExt;
use futures::stream::{BoxStream, unfold};
use millrace_server_base::lifecycle::Lifecycle;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health as HealthService;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::account::Account;
use super::basin::Basin;
use super::generated::account_service_server::AccountServiceServer;
use super::generated::basin_service_server::BasinServiceServer;
use super::{auto_create, stream};

/// The empty name stands for the node as a whole.
const SERVICES: [&str; 5] = [
    "",
    AccountServiceServer::<Account>::NAME,
    BasinServiceServer::<Basin>::NAME,
    stream::NAME,
    auto_create::SERVICE,
];

pub(super) struct Health(pub Lifecycle);

#[tonic::async_trait]
impl HealthService for Health {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if known(request.get_ref()) {
            Ok(Response::new(health(&self.0)))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let known = known(request.get_ref());
        Ok(Response::new(watch(self.0.clone(), known)))
    }
}

fn known(request: &HealthCheckRequest) -> bool {
    SERVICES.contains(&request.service.as_str())
}

/// The event that leads to the next answer of a watch.
#[derive(Clone, Copy)]
enum Awaited {
    Nothing,
    Readiness,
    Stop,
}

/// Reports the state and each change of it. Ends when the node stops, so as not to delay that.
fn watch(lifecycle: Lifecycle, known: bool) -> BoxStream<'static, Result<HealthCheckResponse, Status>> {
    let answers = unfold(Some(Awaited::Nothing), move |awaited| {
        let lifecycle = lifecycle.clone();
        async move {
            let awaited = awaited?;
            match awaited {
                Awaited::Nothing => {}
                Awaited::Readiness => tokio::select! {
                    () = lifecycle.readied() => {}
                    () = lifecycle.drained() => {}
                },
                Awaited::Stop => lifecycle.drained().await,
            }
            let next = match awaited {
                Awaited::Nothing if !lifecycle.is_ready() && !lifecycle.is_draining() => {
                    Some(Awaited::Readiness)
                }
                Awaited::Nothing | Awaited::Readiness => Some(Awaited::Stop),
                Awaited::Stop => None,
            };
            let now = if known {
                health(&lifecycle)
            } else {
                answer(ServingStatus::ServiceUnknown)
            };
            Some((Ok(now), next))
        }
    });
    answers.boxed()
}

fn health(lifecycle: &Lifecycle) -> HealthCheckResponse {
    answer(if lifecycle.is_ready() {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    })
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}
