//! An endpoint that stores nothing: it acknowledges every append, passes it on to followers, and makes up what others
//! read. The result against it is the ceiling of the bench itself.
//!
//! It speaks S2S over HTTP/2 on a loopback port, with the same windows as a node. It runs on threads of its own, whose
//! CPU time is not counted as the client's. It trusts its only client and checks nothing.

mod generated;
mod listen;
mod server;
mod streams;

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use self::generated::ReadTemplate;
use self::streams::Streams;
use super::driver::Endpoint;
use super::plan::{Plan, Protocol, Target, Workload};
use super::usage::SINK_THREADS;

/// Serves until it is dropped.
pub struct NullSink {
    addr: SocketAddr,
    runtime: Option<Runtime>,
}

impl NullSink {
    /// A sink for this plan: its streams hold as many records as the plan would have written first, and wait for as
    /// many followers as the plan has.
    pub fn start(plan: &Plan) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .thread_name(SINK_THREADS)
            .enable_all()
            .build()
            .context("failed to start the null sink")?;
        let (held, followers) = match plan.workload {
            Workload::Append => (0, 0),
            Workload::Tail | Workload::Mixed => (0, plan.readers),
            Workload::CatchUp => (plan.preload_batches() * plan.shape.records as u64, 0),
        };
        let router = server::router(
            Streams::new(held, followers),
            ReadTemplate::new(plan.shape, plan.seed),
        );
        let listener =
            std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("failed to start the null sink")?;
        listener.set_nonblocking(true)?;
        let addr = listener.local_addr()?;
        let listener = {
            let _entered = runtime.enter();
            TcpListener::from_std(listener)?
        };
        runtime.spawn(listen::serve(listener, router));
        Ok(Self {
            addr,
            runtime: Some(runtime),
        })
    }

    /// It as an endpoint to be driven.
    pub fn target(&self) -> Target {
        Target {
            label: "A",
            protocol: Protocol::S2s,
            endpoint: Endpoint {
                url: format!("http://{}", self.addr)
                    .parse()
                    .expect("an address makes a URL"),
                basin_url: None,
                token: None,
                cipher: None,
                insecure: false,
            },
            server_pid: None,
        }
    }
}

impl Drop for NullSink {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // A runtime must not be waited for from within another.
            runtime.shutdown_background();
        }
    }
}
