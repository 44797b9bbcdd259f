//! The start and stop of a dedicated cache: a process with two ports, the cell's stores and no metadata.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::metrics::Registry;
use millrace_server_cluster::caches::dedicated::{CacheState, Dedicated, DedicatedOptions};
use millrace_server_protocols::listener::Server;
use millrace_server_protocols::{router, web};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::certificates::Certificates;
use super::port::Port;
use super::{Ended, NodeError};
use crate::config::{ConfigError, NodeConfig};
use crate::telemetry::{conditions, metrics};

/// Time for health checks and scrapes that are under way at a stop.
const PROBES_END_WITHIN: Duration = Duration::from_secs(1);

/// A cache whose ports are open. It is ready once the leader names it to the nodes of its availability zone.
pub struct Cache {
    http: Arc<Server>,
    lifecycle: Lifecycle,
    state: CacheState,
    stop: CancellationToken,
    serving: AbortOnDropHandle<Result<(), String>>,
    _watching: AbortOnDropHandle<()>,
}

impl Cache {
    /// Waits neither for the cluster nor for the store: conditions say what is missing.
    #[inline(never)]
    pub fn start(config: NodeConfig, env: Env) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(Self::start_parts(config, env))
    }

    async fn start_parts(config: NodeConfig, env: Env) -> Result<Self, NodeError> {
        let Some(cluster) = config.cluster.clone().filter(|_| config.is_cache()) else {
            return Err(ConfigError::Invalid("a cache requires role = cache".into()).into());
        };
        super::check::check(&config, &env)?;
        let certificates = Certificates::load(&config, &env)?;
        let Port { http, lifecycle, .. } = Port::open(&config, certificates.clients.clone(), &env).await?;
        super::warnings::log(&config, false);
        let id = cluster.node;
        let options = DedicatedOptions {
            cluster,
            store: config.store.clone(),
            express: config.express.clone(),
            page_bytes: config.cache_bytes,
            piece_bytes: config.chunk_cache_bytes,
            footer_bytes: config.footer_cache_bytes,
            stop_timeout: config.stop_timeout,
        };
        let cache = Dedicated::open(options, certificates.cluster.clone(), lifecycle.clone(), &env).await?;
        let state = cache.state();
        let mut registry = Registry::default();
        metrics::register_of_cache(&env, &certificates, &config, &mut registry);
        state.pages.register(&mut registry);
        state.chunks.stats().register(&mut registry);
        lifecycle.register(&mut registry);
        env.process.register(&mut registry);
        let render = move |exposition: web::Exposition| metrics::render(&registry, exposition);
        http.switch_to(router::of_cache(lifecycle.clone(), Arc::new(render)), None);
        tracing::info!(%id, cache_bytes = config.cache_bytes, "cache started; looking for the leader");
        let watching = conditions::cache::watch(state.clone(), lifecycle.clone(), certificates, env);
        let stop = CancellationToken::new();
        Ok(Self {
            http,
            lifecycle,
            state,
            serving: AbortOnDropHandle::new(tokio::spawn(cache.run(stop.clone()))),
            stop,
            _watching: AbortOnDropHandle::new(tokio::spawn(watching)),
        })
    }

    /// Where the health checks and the metrics are.
    pub fn http_addr(&self) -> SocketAddr {
        self.http.local_addr()
    }

    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    /// Its memory, with the counters.
    pub fn state(&self) -> &CacheState {
        &self.state
    }

    /// Serves until `stop` resolves, then says goodbye; or until it cannot go on.
    pub fn run<'a>(self, stop: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, Ended> {
        Box::pin(self.run_until(Box::pin(stop)))
    }

    async fn run_until(mut self, stop: BoxFuture<'_, ()>) -> Ended {
        let ended = tokio::select! {
            biased;
            ended = &mut self.serving => Some(ended),
            () = stop => None,
        };
        self.lifecycle.drain();
        self.stop.cancel();
        let ended = match ended {
            Some(ended) => ended,
            None => {
                tracing::info!("stopping: telling the leader, and answering until the nodes know");
                (&mut self.serving).await
            }
        };
        self.http.stop(PROBES_END_WITHIN).await;
        match ended.unwrap_or_else(|panic| Err(format!("the cache failed: {panic}"))) {
            Ok(()) => {
                tracing::info!("stopped");
                Ended::Stopped
            }
            Err(why) => {
                tracing::error!(why, "fatal error; stopping the cache");
                Ended::Failed(why)
            }
        }
    }
}
