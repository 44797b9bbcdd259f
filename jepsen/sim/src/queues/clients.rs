//! Writers, and workers that crash, hang and fail.

use std::rc::Rc;
use std::time::Duration;

use millrace_client::{Basin, Batch, ClaimOptions, Error, FencingToken, Job, Queue, Stream, StreamConfig};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{FAR_MS, NAMES, POISON, PREFIX, Queues, RETRY_PAUSE, SUFFIX};
use crate::clients::BASIN;
use crate::cluster::{HTTP_PORT, World, host};
use crate::tenants::{Door, ROOT};
use crate::trace;

const WRITERS: u64 = 3;
const WORKERS: u64 = 3;
const REPLACED: u64 = 3;
const LEASE: Duration = Duration::from_secs(1);

/// A job that will be acknowledged with the next claim, and whether it has set an alarm.
type Handled = (Job, bool);

impl Queues {
    /// The clients run until the result is dropped. `basins` is the basin through each node.
    pub fn start(self: &Rc<Self>, basins: &[Basin], world: &World) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for number in 0..REPLACED {
            tasks.spawn_local(self.clone().replace(number, basins.len() as u64, world.clone()));
        }
        for number in 0..WRITERS {
            tasks.spawn_local(self.clone().write(number, basins.to_vec(), world.clone()));
        }
        for (queue, number) in (0..NAMES.len()).flat_map(|queue| (0..WORKERS).map(move |it| (queue, it))) {
            tasks.spawn_local(self.clone().work(queue, number, basins.to_vec(), world.clone()));
        }
        tasks
    }

    /// Writer 0 keeps its streams. The others delete theirs early and reuse the names.
    async fn write(self: Rc<Self>, writer: u64, basins: Vec<Basin>, world: World) {
        let mut rng = SmallRng::seed_from_u64(self.seed ^ (writer + 1));
        let names = [
            format!("{PREFIX}{writer}-a{SUFFIX}"),
            format!("{PREFIX}{writer}-b{SUFFIX}"),
            POISON.to_owned(),
        ];
        let names = &names[..if writer == 0 { 3 } else { 2 }];
        for count in 0.. {
            sleep(Duration::from_millis(rng.random_range(0..250))).await;
            if self.is_ending.get() || world.recovery.has_begun() {
                return;
            }
            let (basin, name) = (basins.choose(&mut rng), names.choose(&mut rng));
            let stream = basin.zip(name).map(|(basin, name)| basin.stream(name));
            if let Some(Ok(stream)) = stream.filter(|_| self.exist.get()) {
                // Any outcome is fine, because the check reads what the stream has.
                let _ = self
                    .change(&stream, format!("\"{writer}-{count}\""), writer > 0, &mut rng)
                    .await;
            }
        }
    }

    async fn change(
        &self,
        stream: &Stream,
        body: String,
        deletes: bool,
        rng: &mut SmallRng,
    ) -> Result<(), Error> {
        // A forced recovery would report a stream as lost that is created while its survivor is behind.
        let may_replace = !self.faults_are_over.get();
        let append = || async { stream.append(Batch::new([body.clone()])?).await };
        let appended = match append().await {
            Err(error) if may_replace && error.code() == Some("stream_not_found") => {
                stream.create(StreamConfig::default()).await?;
                append().await?
            }
            appended => appended?,
        };
        match rng.random_range(0..16) {
            0 => stream.fence(&FencingToken::default()).await.map(drop),
            1 if deletes => stream.trim(appended.end.seq_num).await.map(drop),
            2 if deletes && may_replace => stream.delete().await,
            _ => Ok(()),
        }
    }

    /// Reuses a name at once, which only the Durable Streams protocol can. It avoids the last node, so that this goes on
    /// while a claim is held up there.
    async fn replace(self: Rc<Self>, number: u64, nodes: u64, world: World) {
        let mut rng = SmallRng::seed_from_u64(self.seed ^ (10 + number));
        let path = format!("/b/{BASIN}/v1/stream/{PREFIX}replaced-{number}{SUFFIX}");
        for count in 0.. {
            sleep(Duration::from_millis(rng.random_range(0..600))).await;
            if self.faults_are_over.get() {
                return;
            }
            let address = format!("{}:{HTTP_PORT}", host(rng.random_range(1..nodes.max(2))));
            let door = Door::new(world.wires.clone(), address).with_patience(RETRY_PAUSE);
            if self.exist.get() {
                // Enough to reach past a position in the former stream.
                let messages: Vec<_> = (0..12).map(|it| format!("new-{number}-{count}-{it}")).collect();
                let _ = door.ask(ROOT, &format!("DELETE {path}"), "").await;
                let _ = door
                    .ask(ROOT, &format!("PUT {path}"), &format!("{messages:?}"))
                    .await;
            }
        }
    }

    async fn work(self: Rc<Self>, number: usize, worker: u64, basins: Vec<Basin>, world: World) {
        let mut rng = SmallRng::seed_from_u64(self.seed ^ (100 * (number as u64 + 1) + worker));
        let mut handled = None;
        loop {
            // During the faults, one pool uses only the last node. Its claims are then often under way when that is cut off.
            let is_together = number as u64 == self.seed % 2 && !self.faults_are_over.get();
            let node = if is_together {
                basins.len() - 1
            } else {
                worker as usize % basins.len()
            };
            let queue = basins[node].queue(NAMES[number]).expect("a valid name");
            let combined = (worker == 0).then_some(&mut handled);
            if !self.exist.get()
                || self
                    .turn(number, &queue, combined, &mut rng, &world)
                    .await
                    .is_err()
            {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// With `combined`, the worker's claims carry its acknowledgements.
    async fn turn(
        &self,
        number: usize,
        queue: &Queue,
        mut combined: Option<&mut Option<Handled>>,
        rng: &mut SmallRng,
        world: &World,
    ) -> Result<(), Error> {
        let history = &self.histories[number];
        // A recovery may undo what was committed.
        let report = |checked: anyhow::Result<()>| {
            if let Some(wrong) = checked.err().filter(|_| !world.recovery.has_begun()) {
                world.findings.add(format!("queues: {}: {wrong}", queue.name()));
            }
        };
        let behavior = rng.random_range(0..if self.is_ending.get() { 1 } else { 24 });
        // A node checks a short lease again during a slow read, which would hide a read of the wrong stream.
        let lease = if behavior < 8 { LEASE } else { 4 * LEASE };
        let (options, asked) = (ClaimOptions::default().lease(lease).wait(LEASE), trace::now());
        let options = options.count(rng.random_range(1..8));
        let acked = |job: &Job, sets_alarm: bool, sent: Duration| {
            if sets_alarm {
                history.borrow_mut().alarms.set(job, sent, trace::now());
            }
            report(history.borrow_mut().acked(job, job.next, sent, trace::now()));
        };
        let claimed = match combined.as_mut().and_then(|it| it.take()) {
            Some((job, sets_alarm)) => {
                let claimed = queue.ack_and_claim(&job, options).await?;
                acked(&job, sets_alarm, asked);
                claimed
            }
            None => queue.claim(options).await?,
        };
        let Some(mut job) = claimed else {
            sleep(Duration::from_millis(10)).await;
            return Ok(());
        };
        if let Err(wrong) = history.borrow().check_keys(&job) {
            world.findings.add(format!("queues: {}: {wrong}", queue.name()));
        }
        report(history.borrow_mut().delivered(&job, asked, trace::now()));
        match behavior {
            _ if job.stream == POISON => {
                return match job.records.first() {
                    // One pool acknowledges as far as it has come.
                    Some(bad) if number == 0 => queue.ack(&job.lease, bad.seq_num).await,
                    _ => queue.fail(&job.lease, "always").await,
                };
            }
            1 => {
                job.retry_after(Duration::from_secs(rng.random_range(0..3)));
                return queue.fail_job(&job, "once").await;
            }
            // It crashes.
            2 => return Ok(()),
            3 => sleep(3 * LEASE).await,
            4 | 8 | 9 => {
                sleep(LEASE / 2).await;
                queue.extend(&job.lease, LEASE).await?;
            }
            5 | 6 => job.next = job.records.first().map_or(job.next, |it| it.seq_num + 1),
            7 if job.now.is_some() => {
                queue.seek_by_force(&job.stream, None).await?;
                if queue.extend(&job.lease, LEASE).await.is_ok() {
                    report(Err(anyhow::anyhow!(
                        "a lease of {:?} has survived a forced seek",
                        job.stream
                    )));
                }
                return Ok(());
            }
            _ => sleep(Duration::from_millis(rng.random_range(0..50))).await,
        }
        let alarm_at = job.now.and_then(|now| match rng.random_range(0..6) {
            _ if self.is_ending.get() => None,
            0 => Some(FAR_MS),
            1 | 2 => Some(now + rng.random_range(0..2500)),
            _ => None,
        });
        alarm_at.inspect(|at| job.set_alarm(*at));
        let sent = trace::now();
        history.borrow_mut().acking(&job, job.next, sent);
        if let Some(handled) = combined {
            *handled = Some((job, alarm_at.is_some()));
            return Ok(());
        }
        queue.ack_job(&job).await?;
        acked(&job, alarm_at.is_some(), sent);
        Ok(())
    }
}
