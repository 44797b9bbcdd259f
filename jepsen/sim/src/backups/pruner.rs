//! The operator's machine, which runs `millrace backup prune`. Several prunes may run at once, and all may be killed.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millrace_server_backup::archive::{Archive, ArchiveError};
use millrace_server_backup::prune::{PruneOptions, prune};
use millrace_server_base::env::Env;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use turmoil::Sim;

use crate::ambient::Machine;
use crate::cluster::World;
use crate::store::Store;
use crate::trace::Trace;

/// Its number as a party of the target, and as a machine. No node has it.
pub const PRUNER: u64 = 0;
const HOST: &str = "operator";

/// One prune.
#[derive(Debug, Clone, Copy)]
pub struct Prune {
    pub keep: Duration,
    /// By how much the operator's clock is ahead.
    pub ahead: Duration,
}

/// What a prune has left that met no running backup.
#[derive(Debug, Clone, Copy)]
pub struct Remains {
    pub backups: usize,
    /// Those that the newest backup names.
    pub objects: u64,
}

/// Clones share it.
#[derive(Clone, Default)]
pub struct Pruner(Rc<Inner>);

#[derive(Default)]
struct Inner {
    waiting: RefCell<VecDeque<Prune>>,
    news: Notify,
    remains: Cell<Option<Remains>>,
}

impl Pruner {
    /// Puts the machine on the network.
    pub fn new(sim: &mut Sim<'_>, seed: u64, world: &World, target: &Store) -> Self {
        let pruner = Self::default();
        let env = world.env(PRUNER, &Machine::new(PRUNER, seed, 0));
        let archive = Archive::new(Arc::new(target.of(PRUNER)), &env);
        let (process, trace) = (pruner.clone(), world.trace.clone());
        sim.host(HOST, move || {
            let running = process.clone().run(archive.clone(), env.clone(), trace.clone());
            async move {
                running.await;
                Ok(())
            }
        });
        pruner
    }

    pub fn start(&self, prune: Prune) {
        self.0.waiting.borrow_mut().push_back(prune);
        self.0.news.notify_one();
    }

    /// Ends all prunes at once. What they have sent still arrives.
    pub fn kill(&self, sim: &mut Sim<'_>) {
        self.0.waiting.borrow_mut().clear();
        self.0.remains.take();
        sim.bounce(HOST);
    }

    /// What a prune has left that has ended since the last call.
    pub fn take_remains(&self) -> Option<Remains> {
        self.0.remains.take()
    }

    async fn run(self, archive: Archive, env: Env, trace: Trace) {
        loop {
            let next = self.0.waiting.borrow_mut().pop_front();
            let Some(next) = next else {
                self.0.news.notified().await;
                continue;
            };
            let options = PruneOptions {
                is_target_full: false,
                keep: next.keep,
                now_ms: env.now_ms() + next.ahead.as_millis() as u64,
                dry_run: false,
            };
            trace.line(&format!("{next:?} begins"));
            let (pruner, archive, trace) = (self.clone(), archive.clone(), trace.clone());
            spawn_local(async move {
                match once(&archive, options, &trace).await {
                    Ok(remains) => pruner.0.remains.set(remains),
                    Err(error) => trace.line(&format!("not pruned: {error}")),
                }
            });
        }
    }
}

async fn once(
    archive: &Archive,
    options: PruneOptions,
    trace: &Trace,
) -> Result<Option<Remains>, ArchiveError> {
    let pruned = prune(archive, options).await?;
    let (removed, files, waits_for) = (pruned.removed.len(), pruned.files, pruned.waits_for);
    trace.line(&format!(
        "pruned {removed} backups and {files} files; waits for {waits_for:?}"
    ));
    let newest = archive.newest().await?.filter(|_| waits_for.is_none());
    Ok(newest.map(|newest| Remains {
        backups: pruned.kept,
        objects: newest.objects,
    }))
}
