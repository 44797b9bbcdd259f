//! Connects a node's components to its traces, metrics and health conditions.

use millrace_server_base::metrics::Registry;
use millrace_server_base::traces::{self, Exports, Tracer};
use millrace_server_cluster::leader::Control;
use millrace_server_protocols::listener::Server;

use super::upkeep::MeteredTasks;
use super::{Components, NodeContext, NodeError};
use crate::security::Policy;
use crate::telemetry::conditions::{self, Watch};
use crate::telemetry::metrics;

/// Without a collector, returns a tracer that records nothing.
pub(super) fn start_tracing(context: &NodeContext) -> Result<(Tracer, Option<Exports>), NodeError> {
    let config = &context.config;
    let Some(traces) = &config.traces else {
        return Ok((Tracer::default(), None));
    };
    let cluster = config.cluster.as_ref().map(|cluster| cluster.name.as_str());
    let started = traces::start(traces, &context.env, cluster, context.node);
    let (tracer, exports) = started.map_err(|error| NodeError::Traces(error.to_string()))?;
    Ok((tracer, Some(exports)))
}

impl Components<'_> {
    pub fn register_metrics(
        &self,
        metered: &MeteredTasks,
        http: &Server,
        control: Option<Control>,
    ) -> Registry {
        let (context, frontend) = (self.context, &self.frontend);
        let mut registry = Registry::default();
        metrics::register(context, &mut registry);
        context.tasks.runner().register(&mut registry);
        self.erasure.register(&mut registry);
        metered.stored.register(&mut registry);
        metered.indexing.register(&mut registry);
        context.channels.register(&mut registry);
        self.stores.wals.register(&mut registry);
        self.storage.cache.register(&mut registry);
        self.storage.chunks.stats().register(&mut registry);
        frontend.admission().register(&mut registry);
        frontend.memory().register(&mut registry);
        frontend.limits().register(&mut registry);
        frontend.deletions.register(&mut registry);
        frontend.ttls.register(&mut registry);
        self.watch_stats
            .register(&context.meta, &context.channels, &mut registry);
        millrace_server_service::queues::register(frontend, &mut registry);
        context.clusters.register(&mut registry);
        context.traffic.register(&mut registry);
        http.register(&mut registry);
        context.lifecycle.register(&mut registry);
        context.space.register(&mut registry);
        let backup_interval = context.config.backup.as_ref().map(|it| it.every);
        self.backups.register(backup_interval, &mut registry);
        context.env.process.register(&mut registry);
        if let Some(express) = &self.stores.express {
            express.register(&mut registry);
        }
        if let Some(traces) = self.tracer.stats() {
            traces.register(&mut registry);
        }
        Control::register(control, &mut registry);
        registry
    }

    pub fn watch_conditions(&self, control: Option<Control>, policy: Option<Policy>) -> Watch {
        let (context, frontend) = (self.context, &self.frontend);
        let watched = conditions::Sources {
            node: context.node,
            env: context.env.clone(),
            clock: context.clock.clone(),
            ttls: frontend.ttls.clone(),
            meta: context.meta.clone(),
            lifecycle: context.lifecycle.clone(),
            channels: context.channels.clone(),
            wals: self.stores.wals.clone(),
            flusher: self.storage.flusher.clone(),
            pages: self.storage.cache.clone(),
            express: self.stores.express.clone(),
            control,
            policy,
            settings: context.shared_settings.clone(),
            space: context.space.clone(),
            limits: frontend.limits().clone(),
            backups: self.backups.clone(),
            erasure: self.erasure.clone(),
            watches: self.watch_stats.clone(),
            clusters: context.clusters.clone(),
            tasks: context.tasks.runner().clone(),
        };
        Watch::new(watched, context.certificates.clone(), &context.config)
    }
}
