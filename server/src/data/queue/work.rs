//! `millrace work`: claims jobs, runs a program for each while it extends the lease, and reports the result.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use futures::FutureExt;
use futures::future::{join_all, pending};
use millrace_api::error::ErrorCode;
use millrace_api::json::{
    self, AckRequest, ClaimRequest, Claimed, ExtendRequest, FailRequest, Lease, ReadBatch,
};
use millrace_api::limits::{BATCH_RECORDS_MAX, LEASE_MAX, WORKER_LABEL_LEN_MAX};
use millrace_api::proto::{Header, SequencedRecord};
use millrace_client::worker::{self, Ack, HeldLease, LeaseRequest};
use millrace_http_client::{Error, Resend};
use reqwest::Method;
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::backlog::Backlog;
use super::program::{self, JobError, Programs, log};
use crate::data::args::StreamPath;
use crate::data::config::seconds;
use crate::data::connection::{Connection, Stream};
use crate::data::describe::duration;
use crate::data::failure::{Exit, Failure, Result};
use crate::data::retry::Backoff;
use crate::data::{count_of_records, json_line, note};
use crate::signals::terminal_closed;
use crate::supervisor::GRACE;

/// Claims at once that may wait, and that take a job of any size. Each counts as a session.
const CLAIMS_MAX: usize = 8;
/// Signals within this time are one. `timeout`, for example, signals both its child and its process group.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// Run a program for the new records of a queue's streams
///
/// Starts PROGRAM once for each job, which is the next records of one stream. The program gets them on
/// standard input, as the lines of `millrace read --json` with a `stream` field. Exit status 0 acknowledges
/// them, once the program's output is written. Any other status retries them later, and `millrace show`
/// displays it.
///
/// The worker passes on the programs' standard output and standard error, and pauses while either is not
/// being read. With several jobs it passes whole lines, and ends a last line that lacks its newline.
///
/// The job is also described by MILLRACE_JOB_BASIN, MILLRACE_JOB_STREAM, MILLRACE_JOB_TAG,
/// MILLRACE_JOB_LEASE, MILLRACE_JOB_ATTEMPT, MILLRACE_JOB_SKIPPED and MILLRACE_JOB_CLOSED. A NUL in the
/// stream's name becomes the bytes C0 80 there.
///
/// A program that fails, times out, loses its lease or is suspended for using the terminal is stopped:
/// it and its children get SIGTERM, and SIGKILL two seconds later. The same happens if the worker is killed.
/// At a graceful stop, processes that programs have left behind get as long as a job.
///
/// Run any number of workers. SIGTERM or Ctrl-C lets the running programs finish, and a second one kills
/// them. A worker retries when the server is unreachable, except at its start. Create the queue with
/// `millrace create BASIN/QUEUE --queue PREFIX`.
#[derive(Args)]
pub struct WorkArgs {
    /// The queue
    #[arg(value_name = "BASIN/QUEUE", value_parser = StreamPath::parse)]
    pub queue: StreamPath,

    /// The program and its arguments
    #[arg(value_name = "PROGRAM", last = true, required = true)]
    program: Vec<OsString>,

    /// Streams to handle at once
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    jobs: u16,

    /// Stop a program that runs for longer, and count a failure
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = seconds)]
    timeout: u64,

    /// How long a stream waits if this worker dies; the lease is extended while the program runs
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = lease_secs)]
    lease: u32,

    /// The most records in a job
    #[arg(long, value_name = "COUNT", default_value_t = BATCH_RECORDS_MAX as u32,
          value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,

    /// The name under which `millrace show` lists this worker [default: its token's ID, or its address]
    #[arg(long, value_name = "LABEL", value_parser = label)]
    worker: Option<String>,

    /// Store the last line of a failed program's standard error on the server, for `millrace show`
    ///
    /// The line may quote a record. It is stored unencrypted, and erasure does not remove it.
    #[arg(long)]
    store_errors: bool,

    #[command(flatten)]
    pub connection: Connection,
}

fn lease_secs(text: &str) -> anyhow::Result<u32> {
    let secs = seconds(text)?;
    anyhow::ensure!((1..=LEASE_MAX.as_secs()).contains(&secs), "expected 1s to 1h");
    Ok(secs as u32)
}

fn label(text: &str) -> anyhow::Result<String> {
    anyhow::ensure!(
        text.len() <= WORKER_LABEL_LEN_MAX,
        "expected at most {WORKER_LABEL_LEN_MAX} bytes"
    );
    Ok(text.to_owned())
}

type Job = (Claimed, ReadBatch);

struct Worker {
    args: WorkArgs,
    queue: Stream,
    claims: Semaphore,
    backlog: Backlog,
    stop: CancellationToken,
}

pub async fn run(args: WorkArgs) -> Result<()> {
    if !program::exists(&args.program[0]) {
        let name = args.program[0].display();
        return Err(Exit::Invalid.because(format!(
            "failed to start {name}: there is no such executable file"
        )));
    }
    let queue = args.connection.stream(&args.queue).await?;
    let hung_up = terminal_closed().map_err(|error| Exit::Other.because(error))?;
    let programs = Programs::new(args.jobs).await;
    let programs = programs
        .map_err(|error| Exit::Other.because(format!("failed to start the watchdog process: {error}")))?;
    let mut abandoned = std::pin::pin!(
        async {
            tokio::select! { () = hung_up => {}, () = output_closed() => {}, () = programs.broken() => {} }
        }
        .fuse()
    );
    let listen = |kind| signal(kind).map_err(|error| Exit::Other.because(error));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    note(&format!("waiting for jobs of {}", args.queue));
    let worker = Worker {
        backlog: Backlog::new(
            usize::from(args.jobs).saturating_sub(CLAIMS_MAX),
            Duration::from_secs(args.lease.into()),
        ),
        args,
        queue,
        claims: Semaphore::new(CLAIMS_MAX),
        stop: CancellationToken::new(),
    };
    let slots = join_all((0..worker.args.jobs).map(async |_| {
        let _stop_others = worker.stop.drop_guard_ref();
        worker.work(&programs).await
    }));
    let (mut slots, mut finished) = (
        std::pin::pin!(slots),
        std::pin::pin!(programs.finish(Duration::from_secs(worker.args.timeout))),
    );
    let (mut first_signal, mut result) = (None, None);
    loop {
        let is_signal = tokio::select! {
            ended = &mut slots, if result.is_none() => {
                result = Some(ended.into_iter().chain([programs.check()]).collect());
                continue;
            }
            () = &mut finished, if result.is_some() => break,
            () = &mut abandoned, if !worker.stop.is_cancelled() => false,
            _ = interrupt.recv() => true,
            _ = terminate.recv() => true,
        };
        if is_signal && first_signal.get_or_insert_with(Instant::now).elapsed() >= SAME_SIGNAL {
            break;
        }
        if !worker.stop.is_cancelled() {
            note("stopping once the running programs have finished");
            worker.stop.cancel();
        }
    }
    result.unwrap_or_else(|| {
        Err(Exit::Interrupted.because("killed the running programs; their jobs are retried"))
    })
}

/// Resolves when standard output is a pipe without a reader, which would fail every program that writes to it.
async fn output_closed() {
    // Unchecked, so that it stays in blocking mode.
    match std::io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .and_then(pipe::Sender::from_owned_fd_unchecked)
    {
        Ok(output) if output.ready(Interest::ERROR).await.is_ok() => {}
        // A file cannot be polled.
        _ => pending().await,
    }
}

impl Worker {
    async fn work(&self, programs: &Programs) -> Result<()> {
        while let Some(mut job) = self.next_job().await? {
            while let Some(next) = self.handle(programs, job).await? {
                job = next;
            }
        }
        Ok(())
    }

    /// `None` once the worker stops.
    async fn next_job(&self) -> Result<Option<Job>> {
        let _turn = loop {
            tokio::select! {
                biased;
                turn = self.claims.acquire() => break turn,
                () = self.backlog.extra_claim() => {
                    let job = self.claim_at_once().await;
                    self.backlog.extra_ended(job.is_some(), Instant::now());
                    if job.is_some() {
                        return Ok(job);
                    }
                }
            }
        };
        log::wait_for_room(|| self.stop.is_cancelled()).await;
        worker::next_job(self).await.map_err(|error| {
            if error.has_code(ErrorCode::BadPath) {
                Exit::Other.because(format!(
                    "the server does not support queues: {}",
                    Failure::from(error)
                ))
            } else {
                error.into()
            }
        })
    }

    /// It reports no error: the claims that wait meet the same one.
    async fn claim_at_once(&self) -> Option<Job> {
        log::wait_for_room(|| self.stop.is_cancelled()).await;
        if self.stop.is_cancelled() {
            return None;
        }
        let request = ClaimRequest {
            wait: Some(0),
            max_bytes: Some(self.backlog.job_bytes_max()),
            ..ClaimRequest::default()
        };
        tokio::select! {
            biased;
            claimed = self.claim_and_warn(request) => claimed.ok()?,
            () = worker::stopped_for(self, worker::Worker::lease_duration(self)) => None,
        }
    }

    async fn send_claim(&self, request: ClaimRequest) -> Result<Option<Job>, Error> {
        let request = ClaimRequest {
            lease_secs: Some(self.args.lease),
            count: Some(self.args.count),
            worker: self.args.worker.clone(),
            ..request
        };
        let sent = Instant::now();
        let job = self.queue.api.claim(request).await?;
        if let Some((_, batch)) = &job {
            let bytes = batch.records.iter().map(encoded_len).sum();
            self.backlog.found_job(bytes, sent, Instant::now());
        }
        Ok(job)
    }

    async fn claim_and_warn(&self, request: ClaimRequest) -> Result<Option<Job>, Error> {
        match self.send_claim(request).await {
            Err(error) if error.has_code(worker::OTHER_KEY) => {
                note(&format!("millrace: warning: {}", Failure::from(error)));
                Ok(None)
            }
            claimed => claimed,
        }
    }

    /// Returns the next job, if one has come with the acknowledgement. Fails only if the program cannot be started for
    /// any job.
    async fn handle(&self, programs: &Programs, (job, batch): Job) -> Result<Option<Job>> {
        if job.skipped > 0 {
            let records = count_of_records(job.skipped);
            warn(
                &job,
                &format!("skipped {records} that a trim or the retention had already removed"),
            );
        }
        let (job, input) = (&job, &lines(&job, batch)?);
        let mut lease = HeldLease::new(self, &job.lease);
        let mut program = match programs.start(&self.args.program, &self.args.queue.basin, job) {
            Ok(program) => program,
            Err(error) => {
                let why = format!("failed to start {}: {error}", self.args.program[0].display());
                self.report(job, lease, Err(why.clone().into())).await;
                return if Errno::from_io_error(&error) == Some(Errno::NOEXEC) {
                    Err(Exit::Invalid
                        .because(format!("{why}; a script needs a first line such as #!/bin/sh")))
                } else if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) {
                    Err(Exit::Invalid.because(why))
                } else {
                    Ok(None)
                };
            }
        };
        let run = async {
            let timed_out = |_| Err(format!("timed out after {}", duration(self.args.timeout)).into());
            let finished = timeout(Duration::from_secs(self.args.timeout), program.finish(input));
            let result = finished.await.unwrap_or_else(timed_out);
            if result.is_err() {
                program.stop().await;
            }
            result
        };
        match lease.keep_during(run).await {
            Ok(Ok(())) if self.backlog.has_small_jobs() && log::has_room() => {
                let (reported, next) = lease.ack_and_claim(ack_of(job)).await;
                warn_if_unconfirmed(job, reported);
                return Ok(next);
            }
            Ok(result) => self.report(job, lease, result).await,
            Err(error) => {
                program.stop().await;
                warn(
                    job,
                    &format!("stopped the program, because its lease is lost: {error}"),
                );
            }
        }
        // While standard output is not being read, further jobs would only time out.
        tokio::select! { () = program.flush() => {}, () = worker::stopped_for(self, GRACE) => {} }
        Ok(None)
    }

    async fn report(&self, job: &Claimed, lease: HeldLease<'_, Self>, result: Result<(), JobError>) {
        let error = result.err().map(|JobError { reason, last_line }| {
            let full = last_line.map_or_else(|| reason.clone(), |line| format!("{reason}: {line}"));
            warn(job, &format!("attempt {} failed: {full}", job.attempt));
            if self.args.store_errors { full } else { reason }
        });
        let request = match &error {
            Some(error) => LeaseRequest::Fail {
                error,
                retry_secs: None,
            },
            None => LeaseRequest::Ack(ack_of(job)),
        };
        warn_if_unconfirmed(job, lease.report(request).await);
    }
}

fn ack_of(job: &Claimed) -> Ack {
    Ack {
        next: job.next,
        alarm_at: None,
    }
}

fn warn_if_unconfirmed(job: &Claimed, reported: Result<(), String>) {
    if let Err(error) = reported {
        warn(
            job,
            &format!("could not confirm the result, so the job may run again: {error}"),
        );
    }
}

/// Roughly, in a response.
fn encoded_len(record: &json::SequencedRecord) -> usize {
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| name.len() + value.len());
    64 + record.body.len() + headers.sum::<usize>()
}

impl worker::Worker for Worker {
    type Job = Job;
    type Lease = Lease;
    type Error = Error;
    type Backoff = Backoff;

    fn lease_duration(&self) -> Duration {
        Duration::from_secs(self.args.lease.into())
    }

    async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    async fn claim(&self) -> Result<Option<Self::Job>, Error> {
        self.claim_and_warn(ClaimRequest::default()).await
    }

    async fn ack_and_claim(&self, &lease: &Lease, Ack { next, alarm_at }: Ack) -> Result<Option<Job>, Error> {
        let turn = self.claims.try_acquire();
        let request = ClaimRequest {
            ack: Some(AckRequest {
                lease,
                next,
                alarm_at,
            }),
            max_bytes: turn.is_err().then(|| self.backlog.job_bytes_max()),
            ..ClaimRequest::default()
        };
        self.send_claim(request).await
    }

    async fn send(&self, &lease: &Lease, request: LeaseRequest<'_>, limit: Duration) -> Result<(), Error> {
        let (post, lease_secs) = (
            |suffix| self.queue.api.request(Method::POST, suffix),
            Some(self.args.lease),
        );
        let request = match request {
            LeaseRequest::Extend => post("/extend").json(&ExtendRequest { lease, lease_secs }),
            LeaseRequest::Ack(Ack { next, alarm_at }) => post("/ack").json(&AckRequest {
                lease,
                next,
                alarm_at,
            }),
            LeaseRequest::Fail { error, retry_secs } => post("/fail").json(&FailRequest {
                lease,
                error: Some(error.into()),
                retry_secs,
            }),
        };
        // A proxy may pick a healthy node next, or the server may only be slow.
        let timed_out = |_| Error::Temporary("the server did not answer in time".into());
        timeout(limit, request.fetch())
            .await
            .map_err(timed_out)?
            .map(drop)
    }

    fn backoff(&self) -> Backoff {
        Backoff::default()
    }

    fn pause(backoff: &mut Backoff, error: &Error) -> Option<Duration> {
        backoff.pause(error, Resend::Idempotent, Duration::MAX)
    }

    fn describe(error: Error) -> String {
        Failure::from(error).to_string()
    }
}

fn warn(job: &Claimed, text: &str) {
    note(&format!("millrace: warning: {}: {text}", job.stream));
}

/// The program's input.
fn lines(job: &Claimed, batch: ReadBatch) -> Result<String> {
    let decode = |text: String| {
        let invalid = |error| Exit::Other.because(format!("the server sent invalid base64: {error}"));
        STANDARD.decode(text).map(Bytes::from).map_err(invalid)
    };
    let mut lines = String::new();
    for record in batch.records {
        let headers = record.headers.into_iter().map(|(name, value)| {
            Ok(Header {
                name: decode(name)?,
                value: decode(value)?,
            })
        });
        let record = SequencedRecord {
            seq_num: record.seq_num,
            timestamp: record.timestamp,
            headers: headers.collect::<Result<_>>()?,
            body: decode(record.body)?,
        };
        lines += &(json_line::write(&record, Some(&job.stream)) + "\n");
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use clap::FromArgMatches;
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use millrace_api::limits::LEASE_DEFAULT;
    use millrace_server_base::env::listen_tcp;

    use super::*;

    #[tokio::test]
    async fn a_request_about_a_lease_that_hangs_is_sent_again() {
        static HAS_HUNG: AtomicBool = AtomicBool::new(false);
        let server = service_fn(|request: hyper::Request<_>| async move {
            if request.uri().path().ends_with("/ack") && !HAS_HUNG.swap(true, SeqCst) {
                // A clock that stayed paused would not wait for the sockets.
                tokio::time::pause();
                tokio::time::advance(LEASE_DEFAULT / 3).await;
                tokio::time::resume();
                pending::<()>().await;
            }
            Ok::<_, Infallible>(hyper::Response::new(String::new()))
        });
        let listener = listen_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("--url=http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((io, _)) = listener.accept().await {
                let builder = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(io), server));
            }
        });
        let command = WorkArgs::augment_args(clap::Command::new("work"));
        let matches = command.get_matches_from(["work", "some-basin/jobs", &url, "--", "true"]);
        let args = WorkArgs::from_arg_matches(&matches).unwrap();
        let worker = Worker {
            queue: args.connection.stream(&args.queue).await.unwrap(),
            backlog: Backlog::new(0, Duration::ZERO),
            args,
            claims: Semaphore::new(CLAIMS_MAX),
            stop: CancellationToken::new(),
        };
        let lease = Lease {
            stream: millrace_api::id::StreamId(1),
            nonce: 1,
        };
        HeldLease::new(&worker, &lease)
            .report(LeaseRequest::Ack(Ack {
                next: 1,
                alarm_at: None,
            }))
            .await
            .unwrap();
        assert!(HAS_HUNG.load(SeqCst));
    }
}
