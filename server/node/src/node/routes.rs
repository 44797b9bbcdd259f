//! Assembles the routers of all protocols.

use std::sync::Arc;

use axum::Router;
use millrace_server_base::metrics::Registry;
use millrace_server_cluster::leader::balance::MoveLog;
use millrace_server_protocols::router::{self, HttpOptions};
use millrace_server_protocols::web::{self, Guard};
use millrace_server_protocols::{grpc, http};
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;

use super::Components;
use super::membership::Membership;
use crate::admin::pb::admin_server::{AdminServer, SERVICE_NAME};
use crate::admin::service::AdminService;
use crate::admin::service::relay::Relay;
use crate::config::AuthConfig;
use crate::overview::{self, Source, Totals};
use crate::security;
use crate::telemetry::metrics;

pub(super) struct Routes {
    /// For the HTTP port.
    pub public: Router,
    pub shortcut: http::Shortcut,
    /// For the socket in the data directory. Requires no token, and includes a standalone node's admin service.
    pub owner: Router,
}

impl Components<'_> {
    /// In a cluster, also makes the API available to operators on the cluster port.
    pub fn routes(&self, membership: &Membership, auth: Auth, registry: Registry) -> Routes {
        let config = &self.context.config;
        let (source, admin) = self.overview_source(membership);
        let options = HttpOptions {
            cors: config.cors.clone(),
            metrics_need_token: matches!(config.auth, AuthConfig::Tokens { metrics: true, .. }),
            auth,
            metrics: Arc::new(move |exposition| metrics::render(&registry, exposition)),
            overview: overview::provider(source, config.backup.clone(), self.context.env.clone()),
        };
        let (mut owner, _) = self.api(
            Some(options.auth.clone()),
            HttpOptions {
                auth: Auth::Operator,
                metrics_need_token: false,
                ..options.clone()
            },
        );
        if let Some(member) = membership.member() {
            member.operators.relay_to(Relay::new(owner.clone()));
        }
        if let Some(admin) = admin {
            owner = owner.route_service(&format!("/{SERVICE_NAME}/{{*rpc}}"), AdminServer::from_arc(admin));
        }
        let console = millrace_server_console::router(config.console);
        let (public, shortcut) = self.api(None, options);
        Routes {
            public: public.merge(console),
            shortcut,
            owner,
        }
    }

    /// `client_auth` is given for the operators' router, which serves only what this cluster has.
    fn api(&self, client_auth: Option<Auth>, options: HttpOptions) -> (Router, http::Shortcut) {
        let (context, frontend) = (self.context, &self.frontend);
        let forwards = client_auth.is_none();
        let grpc = grpc::router(frontend.clone(), options.auth.clone(), forwards);
        let entrance = Entrance::new(frontend.clone(), options.auth.clone());
        let (routes, shortcut) = http::router(
            entrance,
            client_auth.unwrap_or_else(|| options.auth.clone()),
            context.config.basin_domain.as_deref(),
            context.certificates.clients.is_some(),
            context.config.durable.clone(),
            Guard {
                auth: options.auth.clone(),
                origins: options.cors.origins.clone(),
                hosts: context.config.local_hosts(),
            },
        );
        let openapi = web::yaml_file(include_str!("../../openapi.yaml"));
        let routes = routes.route("/openapi.yaml", openapi);
        (
            router::serving(
                routes,
                frontend.clone(),
                options,
                forwards.then(|| shortcut.gateway()),
            )
            .merge(grpc),
            shortcut,
        )
    }

    /// A standalone node gets its overview from its own admin service, which is returned too.
    fn overview_source(&self, membership: &Membership) -> (Source, Option<Arc<AdminService>>) {
        let context = self.context;
        if let Some(member) = membership.member() {
            let cluster = Box::new(member.cluster.config().clone());
            return (Source::Cluster(cluster, context.meta.clone()), None);
        }
        let parts = self.admin_parts(None, MoveLog::new(context.env.clone()));
        let security = security::configured(&context.config);
        let admin = Arc::new(AdminService::standalone(&context.meta, security, parts));
        (Source::Standalone(admin.clone(), Totals::default()), Some(admin))
    }
}
