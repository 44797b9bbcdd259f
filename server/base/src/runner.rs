//! Runs a node's background tasks, stops them in phases, and reports each one's last success, backlog and failures.
//!
//! A [`BackgroundTask`] works in rounds. It keeps its own interval, also after a failure, and decides in each round which
//! share is this node's. A round with nothing to do succeeds. Any other task may report through its [`TaskHealth`]. A
//! task that panics is not restarted, and counts as failing from then on.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::env::Env;
use crate::metrics::{Registry, Samples};

/// A task counts as failing when consecutive failed rounds span this long, which an election should not cause.
const FAILING_AFTER: Duration = Duration::from_secs(10);
/// It also counts as failing when one round takes this long. Sweeping or compacting a large cluster can take hours.
const STUCK_AFTER: Duration = Duration::from_secs(24 * 3600);

pub type RoundResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// When a task ends, in the order of a node's stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// All tasks with rounds end here, so that they add nothing while the last audit events are flushed.
    Maintenance,
    /// When the node stops accepting clients.
    Drain,
    /// After the last request, together with the channels.
    Channels,
    /// After the node has left its cluster, just before its metadata is closed.
    Last,
}

const PHASES: [Phase; 4] = [Phase::Maintenance, Phase::Drain, Phase::Channels, Phase::Last];

/// Both methods are dropped at any `await` when the node stops.
#[async_trait]
pub trait BackgroundTask: Send + 'static {
    /// The `task` label of its metrics.
    const NAME: &'static str;

    /// Waits until the next round is due.
    async fn wait(&mut self);

    /// An error ends the round, and the runner logs it. If only one item fails, call [`Round::fail`] and go on.
    async fn run(&mut self, round: &Round) -> RoundResult;
}

/// Collects the outcome of one round.
#[derive(Default)]
pub struct Round {
    backlog: AtomicU64,
    error: Mutex<Option<String>>,
}

impl Round {
    /// Adds items that are left for a later round to the backlog.
    pub fn postpone(&self, items: usize) {
        self.backlog.fetch_add(items as u64, Relaxed);
    }

    /// The same, and makes the round count as failed. The caller logs the error.
    pub fn fail(&self, items: usize, error: impl Display) {
        self.postpone(items);
        self.error.lock().get_or_insert_with(|| error.to_string());
    }

    /// The backlog and the first error.
    pub fn finish(self) -> (u64, Option<String>) {
        (self.backlog.into_inner(), self.error.into_inner())
    }
}

#[derive(Default)]
struct Status {
    succeeded_at_ms: u64,
    backlog: u64,
    failures: u64,
    /// The end of the first failed round since the last success.
    failed_since: Option<Instant>,
    /// The latest error, once the task counts as failing.
    error: Option<String>,
    running_since: Option<Instant>,
    /// It is running, and has reported no round.
    is_continuous: bool,
}

impl Status {
    fn failure(&self) -> Option<String> {
        if self
            .running_since
            .is_some_and(|since| since.elapsed() >= STUCK_AFTER)
        {
            return Some("its current round began more than a day ago".into());
        }
        self.error.clone()
    }
}

/// The status of all tasks, and the signals that stop them. Clones share them.
#[derive(Clone)]
pub struct TaskRunner {
    env: Env,
    phases: Arc<[(CancellationToken, TaskTracker); PHASES.len()]>,
    statuses: Arc<Mutex<BTreeMap<&'static str, Status>>>,
}

/// Where a task with its own loop reports its outcomes. The default reports nowhere.
#[derive(Clone, Default)]
pub struct TaskHealth(Option<(TaskRunner, &'static str)>);

impl TaskHealth {
    /// Counts as one round. The caller logs the error.
    pub fn record(&self, backlog: usize, error: Option<impl Display>) {
        let Some((runner, task)) = &self.0 else { return };
        let round = Round::default();
        match error {
            Some(error) => round.fail(backlog, error),
            None => round.postpone(backlog),
        }
        runner.record(task, round, Ok(()));
    }

    /// The task has nothing to do on this node, which also ends an earlier failure.
    pub fn idle(&self) {
        self.record(0, None::<Infallible>);
    }
}

/// Owns the tasks: dropping it aborts them all. Each task's metrics exist as soon as it is spawned.
pub struct Tasks {
    runner: TaskRunner,
    spawned: Mutex<JoinSet<()>>,
}

impl Tasks {
    pub fn new(runner: TaskRunner) -> Self {
        let spawned = Mutex::default();
        Self { runner, spawned }
    }

    pub fn runner(&self) -> &TaskRunner {
        &self.runner
    }

    pub fn spawn_rounds<T: BackgroundTask>(&self, task: T) {
        let runner = self.runner.clone();
        self.runner.statuses.lock().entry(T::NAME).or_default();
        self.spawn(T::NAME, Phase::Maintenance, async move |_| {
            match runner.run(task).await {}
        });
    }

    /// The task is dropped at its phase.
    pub fn spawn<F>(&self, name: &'static str, phase: Phase, task: impl FnOnce(TaskHealth) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_graceful(name, phase, |health, stop| {
            stop.run_until_cancelled_owned(task(health)).map(drop)
        });
    }

    /// The task's token is canceled at its phase, and the stop waits for it to return.
    pub fn spawn_graceful<F>(
        &self,
        name: &'static str,
        phase: Phase,
        task: impl FnOnce(TaskHealth, CancellationToken) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let (stop, running) = &self.runner.phases[phase as usize];
        self.runner.statuses.lock().entry(name).or_insert(Status {
            is_continuous: true,
            ..Status::default()
        });
        let task = task(TaskHealth(Some((self.runner.clone(), name))), stop.clone());
        self.spawn_boxed(name, running, Box::pin(task));
    }

    fn spawn_boxed(&self, name: &'static str, running: &TaskTracker, task: BoxFuture<'static, ()>) {
        let runner = self.runner.clone();
        self.spawned.lock().spawn(running.track_future(async move {
            let has_panicked = AssertUnwindSafe(task).catch_unwind().await.is_err();
            let mut statuses = runner.statuses.lock();
            let status = statuses.entry(name).or_default();
            if std::mem::take(&mut status.is_continuous) {
                status.succeeded_at_ms = runner.env.now_ms();
            }
            if has_panicked {
                status.failures += 1;
                status.failed_since.get_or_insert_with(Instant::now);
                status.error = Some("it panicked; restart the node, and report this as a bug".into());
            }
        }));
    }

    /// Returns when the tasks of this phase have ended. Those of earlier phases are told to end, too.
    pub async fn stop(&self, phase: Phase) {
        let (_, running) = &self.runner.phases[phase as usize];
        self.runner.begin_stop(phase);
        running.close();
        running.wait().await;
    }

    pub async fn stop_all(&self) {
        for phase in PHASES {
            self.stop(phase).await;
        }
    }
}

impl TaskRunner {
    pub fn new(env: Env) -> Self {
        Self {
            env,
            phases: Arc::default(),
            statuses: Arc::default(),
        }
    }

    /// It is canceled at this phase.
    pub fn token(&self, phase: Phase) -> CancellationToken {
        self.phases[phase as usize].0.clone()
    }

    /// Tells the tasks of this phase and of earlier ones to end.
    pub fn begin_stop(&self, phase: Phase) {
        for (stop, _) in &self.phases[..=phase as usize] {
            stop.cancel();
        }
    }

    /// Runs the task until the future is dropped.
    pub async fn run<T: BackgroundTask>(&self, mut task: T) -> Infallible {
        loop {
            task.wait().await;
            self.statuses.lock().entry(T::NAME).or_default().running_since = Some(Instant::now());
            let round = Round::default();
            let result = task.run(&round).await;
            self.record(T::NAME, round, result);
        }
    }

    fn record(&self, task: &'static str, round: Round, result: RoundResult) {
        if let Err(error) = &result {
            tracing::warn!(task, %error, "background task failed; will retry");
            round.fail(0, error);
        }
        let (backlog, error) = round.finish();
        let mut statuses = self.statuses.lock();
        let status = statuses.entry(task).or_default();
        (status.running_since, status.is_continuous) = (None, false);
        // A round that ended early has not counted everything.
        if result.is_ok() || backlog > status.backlog {
            status.backlog = backlog;
        }
        if error.is_some() {
            status.failures += 1;
            let since = *status.failed_since.get_or_insert_with(Instant::now);
            status.error = error.filter(|_| since.elapsed() >= FAILING_AFTER);
        } else {
            status.succeeded_at_ms = self.env.now_ms();
            (status.failed_since, status.error) = (None, None);
        }
    }

    /// The tasks that keep failing: a number that is fixed once all tasks have started, the name and the latest error.
    pub fn failing(&self) -> Vec<(u64, &'static str, String)> {
        let statuses = self.statuses.lock();
        (0..)
            .zip(statuses.iter())
            .filter_map(|(number, (task, status))| Some((number, *task, status.failure()?)))
            .collect()
    }

    /// For how long every round of the task has failed.
    pub fn failing_for(&self, task: &str) -> Option<Duration> {
        Some(self.statuses.lock().get(task)?.failed_since?.elapsed())
    }

    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "End of the background task's last round without an error on this node, in seconds since the Unix \
                    epoch; 0 if none, and the current time for a running task without rounds";
        metrics.gauges("task_last_success_timestamp_seconds", help, |runner| {
            let now_ms = runner.env.now_ms();
            runner.by_task(|it| if it.is_continuous { now_ms } else { it.succeeded_at_ms } / 1000)
        });
        let help =
            "Items that the background task's last round on this node failed on or postponed; a lower bound";
        metrics.gauges("task_backlog", help, |runner| {
            runner.by_task(|status| status.backlog)
        });
        let help = "Rounds of the background task on this node that had an error, or left out an item that keeps failing";
        metrics.counters("task_failures", help, |runner| {
            runner.by_task(|status| status.failures)
        });
    }

    fn by_task(&self, read: impl Fn(&Status) -> u64) -> Samples<u64> {
        let sample = |(task, status): (&&str, &Status)| (vec![("task", task.to_string())], read(status));
        self.statuses.lock().iter().map(sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    struct Scripted(Vec<fn(&Round) -> RoundResult>);

    #[async_trait]
    impl BackgroundTask for Scripted {
        const NAME: &'static str = "scripted";

        async fn wait(&mut self) {
            sleep(FAILING_AFTER).await;
        }

        async fn run(&mut self, round: &Round) -> RoundResult {
            if self.0.is_empty() {
                std::future::pending::<()>().await;
            }
            self.0.remove(0)(round)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_is_failing_while_its_rounds_repeatedly_fail_or_hang() {
        let runner = TaskRunner::new(Env::system());
        let tasks = Tasks::new(runner.clone());
        let item_fails = |round: &Round| {
            round.fail(3, "denied");
            Ok(())
        };
        let script = Scripted(vec![
            item_fails,
            item_fails,
            |_| Err("no leader".into()),
            |_| Ok(()),
            item_fails,
        ]);
        tasks.spawn_rounds(script);
        sleep(FAILING_AFTER / 2).await;
        for (has_succeeded, backlog, failures, error) in [
            (false, 3, 1, None),
            (false, 3, 2, Some("denied")),
            (false, 3, 3, Some("no leader")),
            (true, 0, 3, None),
            (true, 3, 4, None),
        ] {
            sleep(FAILING_AFTER).await;
            assert_eq!(runner.failing().pop().map(|it| it.2).as_deref(), error);
            let status = &runner.statuses.lock()["scripted"];
            assert_eq!(
                (status.succeeded_at_ms > 0, status.backlog, status.failures),
                (has_succeeded, backlog, failures)
            );
        }
        sleep(FAILING_AFTER + STUCK_AFTER).await;
        assert!(runner.failing()[0].2.contains("a day ago"));
        tasks.stop_all().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_panics_is_failing() {
        let tasks = Tasks::new(TaskRunner::new(Env::system()));
        tasks.spawn("ends", Phase::Last, async |_| ());
        tasks.spawn("panics", Phase::Last, async |_| panic!("as intended"));
        sleep(Duration::from_millis(1)).await;
        let failing = tasks.runner().failing();
        assert!(matches!(&failing[..], [(_, "panics", why)] if why.contains("panicked")));
    }

    #[tokio::test(start_paused = true)]
    async fn a_phase_begins_once_the_graceful_tasks_of_the_earlier_ones_have_returned() {
        let (tasks, began) = (Tasks::new(TaskRunner::new(Env::system())), Instant::now());
        let ended = Arc::new(Mutex::new(Vec::new()));
        for phase in PHASES.into_iter().rev() {
            let ended = ended.clone();
            tasks.spawn("endless", phase, |_| std::future::pending());
            tasks.spawn_graceful("slow", phase, async move |_, stop| {
                stop.cancelled().await;
                sleep(Duration::from_secs(1)).await;
                ended.lock().push((phase, began.elapsed().as_secs()));
            });
        }
        tasks.stop_all().await;
        assert_eq!(*ended.lock(), Vec::from_iter(PHASES.into_iter().zip(1..)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_with_its_own_loop_is_failing_by_the_same_rule() {
        let runner = TaskRunner::new(Env::system());
        let health = TaskHealth(Some((runner.clone(), "own")));
        health.record(2, Some("denied"));
        assert_eq!(runner.failing(), []);
        sleep(FAILING_AFTER).await;
        health.record(2, Some("denied"));
        assert_eq!(runner.failing(), [(0, "own", "denied".to_owned())]);
        health.idle();
        assert_eq!(runner.failing(), []);
    }
}
