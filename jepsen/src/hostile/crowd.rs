//! Runs offenders on one thread of low priority, so that they take little CPU from the nodes and from the tenant.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::offender::Offender;

/// Linux applies it to the calling thread only.
const NICENESS: i32 = 10;

/// Offenders at work. Dropping this stops them too.
pub(super) struct Crowd {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<io::Result<()>>,
}

impl Crowd {
    pub fn start(offenders: Vec<Arc<Offender>>, nodes: Vec<SocketAddr>) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        std::thread::spawn(move || drop(end.send(run(&offenders, &nodes, stopped))));
        Self { stop, ended }
    }

    /// Returns when all their connections are closed.
    pub async fn stop(self) -> anyhow::Result<()> {
        drop(self.stop);
        let ran = self.ended.await.context("a misbehaving client panicked")?;
        ran.context("cannot run the misbehaving clients")
    }
}

fn run(offenders: &[Arc<Offender>], nodes: &[SocketAddr], stopped: oneshot::Receiver<()>) -> io::Result<()> {
    rustix::process::nice(NICENESS)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for offender in offenders {
            offender.spawn(nodes, &mut tasks);
        }
        tokio::select! {
            _ = stopped => Ok(()),
            Some(Err(panicked)) = tasks.join_next() => Err(io::Error::other(panicked)),
        }
    })
}
