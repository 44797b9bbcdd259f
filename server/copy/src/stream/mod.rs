//! What each step does with one stream. A step that fails is repeated from its start, and asks both sides again.

mod cutover;
mod import;
mod plain;
mod sync;
mod transfer;
mod verify;

use futures::future::BoxFuture;
use millrace_api::config::Cipher;
use millrace_api::error::ErrorCode;
use millrace_api::json::StreamInfo;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::StreamPosition;
use millrace_http_client::{Error, Result, StreamApi};

use crate::args::Mode;
use crate::basins::Basin;
use crate::copier::{Copier, Known};
use crate::decide::{self, Found, Leftover, Origin};
use crate::sweep::Job;
use crate::{queues, watches};

/// Records that are read to test a key. Commands are not encrypted, so one may not be enough.
const KEY_TEST_RECORDS: u64 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Finds what would stop the stream. Changes nothing.
    Check,
    /// For `--recopy`: deletes the copy of an earlier stream of this name.
    Discard,
    /// Copies and verifies up to the source's tail.
    Copy,
    /// The same for a busy stream between passes, without recording at the target what was verified.
    CatchUp,
    /// Checks that the source is still where `Copy` left it. Changes nothing.
    Confirm,
    /// Opens the stream to clients, or removes it if the source has deleted it.
    Open,
    /// Deletes an unfinished copy.
    Abandon,
}

pub enum Visited {
    /// The source does not have it.
    Absent,
    /// Not open yet. The target lacked this many records when the step began.
    Pending {
        behind: u64,
    },
    Open,
}

pub fn visit<'a>(copier: &'a Copier, job: &'a Job, step: Step) -> BoxFuture<'a, Result<Visited>> {
    Box::pin(async move {
        match copier.retry(|| attempt(copier, job, step)).await {
            Err(error) if error.is_deleted_at_source() => Ok(Visited::Absent),
            visited => visited,
        }
    })
}

async fn attempt(copier: &Copier, job: &Job, step: Step) -> Result<Visited> {
    let visited = take_step(copier, job, step).await;
    if let Err(error) = &visited {
        // Delete-on-empty goes on at a source without writers.
        if step == Step::Open && error.is_deleted_at_source() {
            return only_at_target(copier, job, step).await;
        }
        if error.is_held_by_forks() {
            return Err(Error::Permanent(format!(
                "at the target, this name belongs to a deleted stream that still has forks; delete those forks, or {}",
                other_remedy(copier)
            )));
        }
        if import::has_just_ended(copier, job, error).await? {
            return Err(Error::Temporary(error.to_string()));
        }
    }
    visited
}

async fn take_step(copier: &Copier, job: &Job, step: Step) -> Result<Visited> {
    let Some(info) = &job.pair.source else {
        return only_at_target(copier, job, step).await;
    };
    if let Some(spec) = &info.watch {
        return watches::visit(copier, job, spec, step).await;
    }
    if let Some(spec) = &info.queue {
        return queues::visit(copier, job, spec, step).await;
    }
    let mut stream = Stream::new(copier, &job.basin, info);
    let listed = job.pair.target.as_ref();
    stream.ensure_created().await?;
    match step {
        Step::Check => {
            let tail = stream.source.tail().await?;
            if copier.imports {
                import::check(&mut stream, listed, tail).await
            } else {
                plain::check(&mut stream, tail).await
            }
        }
        Step::Discard => {
            if let Found::Earlier(id) = decide::find(stream.origin, listed) {
                import::discard(&stream, id).await?;
            }
            Ok(Visited::Pending { behind: 0 })
        }
        Step::Copy | Step::CatchUp => sync::run(stream, listed, step).await,
        Step::Confirm => cutover::confirm(&mut stream, listed).await,
        Step::Open => cutover::open(&mut stream).await,
        Step::Abandon => Ok(Visited::Absent),
    }
}

async fn only_at_target(copier: &Copier, job: &Job, step: Step) -> Result<Visited> {
    let (basin, name) = (&job.basin, &job.pair.name);
    copier.known.lock().remove(&(basin.name.clone(), name.clone()));
    let Some(listed) = &job.pair.target else {
        return Ok(Visited::Absent);
    };
    let is_open = !listed.deleting
        && listed
            .import
            .as_ref()
            .is_some_and(|import| import.ended_at.is_some());
    if is_open && step == Step::Check && copier.mode == Mode::Finish {
        copier.progress.note(&format!(
            "warning: {}/{name} is gone at the source, but was already open at the target and stays",
            basin.name
        ));
    }
    let obsolete = match (step, decide::leftover(basin.created_at, listed)) {
        (Step::Abandon, _) => decide::unfinished(listed).map(|(id, _)| id),
        (Step::Check | Step::Confirm | Step::Open, Leftover::Remove(id)) if copier.mode == Mode::Finish => {
            ensure_deleted(copier, job).await?;
            (step == Step::Open).then_some(id)
        }
        (_, Leftover::OtherSource) => return Err(Error::OtherSource),
        _ => None,
    };
    if let Some(id) = obsolete {
        StreamApi::new(&copier.target, &basin.name, name)
            .abandon(id)
            .await?;
        copier.progress.count(|counts| counts.removed += 1);
        if step == Step::Open {
            let line = format!(
                "{}/{name}: deleted at the source, so its copy is removed",
                basin.name
            );
            copier.progress.note(&line);
        }
    }
    Ok(Visited::Absent)
}

/// A listing does not prove a deletion, because it leaves out the streams that the token may not see.
async fn ensure_deleted(copier: &Copier, job: &Job) -> Result<()> {
    let source = StreamApi::new(&copier.source, &job.basin.name, &job.pair.name);
    match source.config().await {
        Err(error) if error.is_deleted_at_source() => Ok(()),
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => Err(Error::Permanent(format!(
            "{error}; the stream has an unfinished copy, so use a token that can read it, or pass --exclude"
        ))),
        Err(error) => Err(error),
        Ok(_) if job.pair.source.is_some() => Err(Error::Temporary(
            "the source is still deleting the stream".to_owned(),
        )),
        Ok(_) => Err(cutover::still_written("it was created")),
    }
}

/// The alternative to freeing a name at the target.
fn other_remedy(copier: &Copier) -> &'static str {
    if copier.selection.only_stream.is_some() {
        "restore under another name with --as"
    } else {
        "leave it out with --exclude"
    }
}

pub fn foreign(copier: &Copier, why: &str) -> Error {
    Error::Permanent(format!(
        "the target already has a stream of this name {why}; remove it there, or {}",
        other_remedy(copier)
    ))
}

/// A stream of the source, and its place at the target.
struct Stream<'a> {
    copier: &'a Copier,
    basin: &'a Basin,
    name: StreamName,
    origin: Origin,
    cipher: Option<Cipher>,
    source: StreamApi,
    target: StreamApi,
}

impl<'a> Stream<'a> {
    fn new(copier: &'a Copier, basin: &'a Basin, info: &StreamInfo) -> Self {
        let mut source = StreamApi::new(&copier.source, &basin.name, &info.name);
        let mut target = StreamApi::new(&copier.target, &basin.name, &info.name);
        source.is_auto_created = basin.config.create_stream_on_read;
        source.ends_before_close = copier.source_has_durable && !copier.target_has_durable;
        if info.cipher.is_some() {
            let name = copier.args.original_name.as_ref().unwrap_or(&info.name);
            source.key = copier.keys.get(&basin.name, name).cloned();
            target.key.clone_from(&source.key);
        }
        Self {
            copier,
            basin,
            name: info.name.clone(),
            origin: Origin {
                basin: basin.created_at,
                stream: info.created_at,
            },
            cipher: info.cipher,
            source,
            target,
        }
    }

    fn id(&self) -> (BasinName, StreamName) {
        (self.basin.name.clone(), self.name.clone())
    }

    /// What this run knows about any stream of this name.
    fn known(&self) -> Option<Known> {
        self.copier.known.lock().get(&self.id()).cloned()
    }

    fn remember(&self, known: Known) {
        self.copier.known.lock().insert(self.id(), known);
    }

    /// Remembers that everything before `verified` is copied and verified.
    fn remember_verified(&self, verified: u64) {
        self.remember(Known {
            origin: self.origin,
            import: self.target.import,
            offset: self.source.offset,
            verified,
            token: None,
            export: None,
        });
    }

    /// The source lists unfinished creations and forks. For them this fails as for a deleted stream.
    async fn ensure_created(&self) -> Result<()> {
        if self.copier.source_has_durable && self.known().is_none_or(|known| known.origin != self.origin) {
            self.source.export(false).await?;
        }
        Ok(())
    }

    /// The stream that has this name at the source now.
    async fn current(&self) -> Result<StreamInfo> {
        let info = self
            .copier
            .source
            .stream_info(&self.basin.name, &self.name)
            .await?;
        info.filter(|info| info.deleted_at.is_none())
            .ok_or(Error::Deleted)
    }

    /// Proves that everything read from the source so far came from this stream, not from a later one of its name.
    async fn ensure_same_origin(&self) -> Result<()> {
        if self.current().await?.created_at != self.origin.stream {
            return Err(self.recreated());
        }
        Ok(())
    }

    fn recreated(&self) -> Error {
        let remedy = if self.copier.imports {
            "pass --recopy to replace the copy"
        } else {
            "delete it at the target to copy it again"
        };
        Error::Permanent(format!(
            "the stream was deleted and created again at the source after its copy began; {remedy}"
        ))
    }

    /// Fails unless the stream is unencrypted, has never had a record, or its key decrypts its first records.
    async fn test_key(&self, tail: StreamPosition) -> Result<()> {
        if self.cipher.is_none() || tail.seq_num == 0 {
            return Ok(());
        }
        if self.source.key.is_none() {
            return Err(Error::Permanent(
                "the stream is encrypted; give its key in the file of --keys".to_owned(),
            ));
        }
        self.source.read(0, KEY_TEST_RECORDS).await.map(drop)
    }
}
