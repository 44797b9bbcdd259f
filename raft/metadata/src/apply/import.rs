//! Imports of streams.
//!
//! A stream is importing from its creation until [`EndImport`], and never again. Meanwhile its configuration keeps
//! every record and takes timestamps as given, so retention, delete-on-empty and channels need no rules for that.

use millrace_api::bug::{Bug, planted};
use millrace_api::config::{
    ResolvedStreamConfig, RetentionPolicy, StorageClass, StreamConfig, TimestampingMode,
};
use millrace_api::durable::STREAM_SEQ_LEN_MAX;
use millrace_api::id::StreamId;
use millrace_api::json::IMPORT_ORIGIN_LEN_MAX;
use millrace_api::position::{SeqNum, StreamPosition};

use super::stream::{answer, must_be_valid};
use super::{Outcome, basin, quotas, rewrite, segments, stream};
use crate::command::{
    AbandonImport, BasinProvisioned, BeginImport, DropSegments, EndImport, FORK_DEPTH_MAX, IMPORT_START_MAX,
    ImportedState, NoteImportVerified, Outcome as Did, Response, SetBasinImport, SkipImport,
};
use crate::record::{Fencing, Import, StreamRecord};
use crate::refused::Refused;
use crate::state::table::{Basins, ReadTable, Streams};
use crate::state::txn::Txn;

pub fn begin(txn: &mut Txn<'_>, c: &BeginImport) -> Outcome<Response> {
    let create = &c.create;
    must_be_valid(&create.config)?;
    must_leave_room(c.start.seq_num)?;
    if !(1..=IMPORT_ORIGIN_LEN_MAX).contains(&c.origin.len()) {
        let got = c.origin.len();
        return invalid(format!(
            "the origin of an import must be 1 to {IMPORT_ORIGIN_LEN_MAX} bytes (got {got})"
        ));
    }
    let basin = basin::active(txn, &create.basin)?;
    if let Some(found) = stream::lookup(txn, &basin, &create.name)? {
        return resume(c, found);
    }
    let class = create.config.resolve(&StreamConfig::default()).storage_class;
    let import = Import {
        origin: c.origin.clone(),
        verified: 0,
        ended_at: None,
        json: c.json,
    };
    let mut record = StreamRecord {
        config: while_importing(class),
        class_name: create.class_name.clone(),
        cipher: c.cipher,
        request_key: None,
        tail: c.start,
        trim: c.start.seq_num,
        forgotten: c.start.seq_num,
        import: Some(Box::new(import)),
        ..stream::blank(create, &basin)
    };
    stream::insert(txn, &mut record)?;
    if let Some(most) = c.most {
        quotas::streams_must_be_within(txn, basin.id, most)?;
    }
    answer(Did::Created, record)
}

/// The answer to a [`BeginImport`] whose name is taken.
fn resume(c: &BeginImport, found: StreamRecord) -> Outcome<Response> {
    let has_origin = found.import.as_ref().is_some_and(|it| it.origin == c.origin);
    if found.deletion.is_some() {
        Err(Refused::StreamDeletionPending(found.name).into())
    } else if !has_origin || found.cipher != c.cipher {
        Err(Refused::StreamExists(found.name).into())
    } else if found.id == c.create.id {
        answer(Did::Created, found)
    } else {
        answer(Did::Noop, found)
    }
}

pub fn while_importing(storage_class: StorageClass) -> ResolvedStreamConfig {
    ResolvedStreamConfig {
        storage_class,
        retention: RetentionPolicy::Infinite,
        timestamping_mode: TimestampingMode::ClientRequire,
        timestamping_uncapped: true,
        delete_on_empty_min_age_secs: 0,
    }
}

pub fn skip(txn: &mut Txn<'_>, c: &SkipImport, index: u64) -> Outcome<Response> {
    must_leave_room(c.to.seq_num)?;
    let before = importing(txn, c.stream)?;
    if c.to.seq_num <= before.trim {
        return answer(Did::Noop, before);
    }
    must_be_dormant(&before)?;
    let mut record = before.clone();
    record.trim = c.to.seq_num.min(record.tail.seq_num);
    txn.write::<Streams>(&record.id, &record);
    segments::note_trimmed(txn, &record)?;
    if c.to.seq_num > record.tail.seq_num {
        let step = DropSegments {
            stream: c.stream,
            limit: 0,
            now_ms: c.now_ms,
        };
        segments::drop_some(txn, &step, index)?;
        record = live(txn, c.stream)?;
        if segments::first_end(txn, c.stream)?.is_none() {
            record.tail = StreamPosition::new(c.to.seq_num, c.to.timestamp.max(record.tail.timestamp));
            (record.trim, record.forgotten) = (c.to.seq_num, c.to.seq_num);
            txn.write::<Streams>(&record.id, &record);
        }
    }
    let has_moved = record.trim > before.trim;
    answer(if has_moved { Did::Updated } else { Did::Noop }, record)
}

pub fn note_verified(txn: &mut Txn<'_>, c: &NoteImportVerified) -> Outcome<Response> {
    let mut record = importing(txn, c.stream)?;
    match &mut record.import {
        Some(import) if import.verified < c.verified => import.verified = c.verified,
        _ => return answer(Did::Noop, record),
    }
    txn.write::<Streams>(&record.id, &record);
    answer(Did::Updated, record)
}

pub fn end(txn: &mut Txn<'_>, c: &EndImport) -> Outcome<Response> {
    must_be_valid(&c.config)?;
    let mut record = live(txn, c.stream)?;
    if let Some(next) = record.import.as_ref().and_then(|import| import.ended_at) {
        return if next == c.tail.seq_num {
            answer(Did::Noop, record)
        } else {
            Err(Refused::TailMismatch { next }.into())
        };
    }
    must_be_importing(&record)?;
    if record.is_forking() {
        return invalid("the stream is an unfinished fork, not an import".into());
    }
    if !planted(Bug::ImportEndedActive) {
        must_be_dormant(&record)?;
    }
    if !planted(Bug::ImportEndedAnywhere) {
        must_end_at(&record, c.tail)?;
    }
    record.tail.timestamp = record.tail.timestamp.max(c.tail.timestamp);
    if record.fencing.token != c.fencing_token {
        // As if the last record had set it, so that any later fence replaces it.
        let Some(last) = record.tail.seq_num.checked_sub(1) else {
            return invalid("a stream that never had a record cannot have a fencing token".into());
        };
        record.fencing = Fencing {
            token: c.fencing_token.clone(),
            seq_num: Some(last),
            ..record.fencing
        };
    }
    record.config = c.config.resolve(&StreamConfig::default());
    record.class_name = c.class_name.clone();
    // Delete-on-empty counts from here.
    record.empty_since_ms = None;
    segments::note_empty(&mut record, c.now_ms);
    if let Some(import) = &mut record.import {
        import.ended_at = Some(record.tail.seq_num);
    }
    if let Some(state) = &c.durable {
        must_fit(&record, state)?;
        record.durable = Some(Box::new(state.settings.clone()));
        record.fencing.closed_at = state.closed_at;
        rewrite::forget_producers(txn, record.id, record.tail.seq_num, state.stream_seq.clone())?;
    }
    record.deadline_ms = record.deadline_after(c.now_ms);
    txn.write::<Streams>(&record.id, &record);
    answer(Did::Updated, record)
}

fn must_fit(record: &StreamRecord, state: &ImportedState) -> Outcome<()> {
    if state.settings.content_type.is_json() && !record.import.as_ref().is_some_and(|it| it.json) {
        return invalid("the type application/json requires an import that was begun with json set".into());
    }
    let is_closing_right = match record.fencing.closed_at {
        Some(at) => state.closed_at == Some(at),
        None => state.closed_at < Some(record.trim),
    };
    if !is_closing_right {
        return invalid(
            "closed_at must name the stream's close command or, if it had none, a trimmed record".into(),
        );
    }
    let tags = &state.settings.tags;
    if !tags.are_valid() || tags.inherited.len() > FORK_DEPTH_MAX {
        return invalid(format!(
            "tags must be above 0 and have at most 12 digits, and at most {FORK_DEPTH_MAX} can be inherited"
        ));
    }
    if state
        .stream_seq
        .as_ref()
        .is_some_and(|it| it.len() > STREAM_SEQ_LEN_MAX)
    {
        return invalid(format!("stream_seq must be at most {STREAM_SEQ_LEN_MAX} bytes"));
    }
    Ok(())
}

/// A stream without readable records may not have seen the one that gave the tail its timestamp.
fn must_end_at(record: &StreamRecord, wanted: StreamPosition) -> Outcome<()> {
    let tail = record.tail;
    if tail.seq_num != wanted.seq_num {
        return Err(Refused::TailMismatch { next: tail.seq_num }.into());
    }
    let is_empty = record.trim == tail.seq_num;
    if tail.timestamp == wanted.timestamp || (is_empty && tail.timestamp < wanted.timestamp) {
        return Ok(());
    }
    invalid(format!(
        "the stream's tail has timestamp {}, not {}; its records differ from the source's",
        tail.timestamp, wanted.timestamp
    ))
}

pub fn abandon(txn: &mut Txn<'_>, c: &AbandonImport, index: u64) -> Outcome<Response> {
    let record = txn.row::<Streams>(&c.stream)?.ok_or(Refused::StreamGone)?;
    if record.deletion.is_some() {
        return answer(Did::Noop, record);
    }
    must_be_importing(&record)?;
    let record = stream::mark(txn, record, c.now_ms, index)?;
    answer(Did::Updated, record)
}

pub fn set_basin(txn: &mut Txn<'_>, c: &SetBasinImport) -> Outcome<Response> {
    let mut basin = basin::active(txn, &c.name)?;
    if basin.id != c.id {
        return Err(Refused::BasinNotFound(c.name.clone()).into());
    }
    let mut outcome = Did::Noop;
    if basin.import_revision == c.revision && basin.is_importing() != c.importing {
        basin.import_revision += 1;
        txn.write::<Basins>(&c.name, &basin);
        outcome = Did::Updated;
    }
    Ok(Response::Basin(BasinProvisioned { outcome, basin }))
}

/// The stream, if it is not being deleted.
pub fn live(txn: &Txn<'_>, id: StreamId) -> Outcome<StreamRecord> {
    let record = txn.row::<Streams>(&id)?.ok_or(Refused::StreamGone)?;
    match record.deletion {
        None => Ok(record),
        Some(_) => Err(Refused::StreamDeletionPending(record.name).into()),
    }
}

fn importing(txn: &Txn<'_>, id: StreamId) -> Outcome<StreamRecord> {
    let record = live(txn, id)?;
    must_be_importing(&record)?;
    Ok(record)
}

fn must_be_importing(record: &StreamRecord) -> Outcome<()> {
    if record.is_importing() {
        Ok(())
    } else {
        invalid("the stream's import has ended, or it never had one".into())
    }
}

pub fn must_be_dormant(record: &StreamRecord) -> Outcome<()> {
    match record.open {
        None => Ok(()),
        Some(_) => Err(Refused::NotFlushed.into()),
    }
}

fn must_leave_room(seq_num: SeqNum) -> Outcome<()> {
    if seq_num <= IMPORT_START_MAX {
        return Ok(());
    }
    invalid(format!(
        "an import cannot begin or skip beyond sequence number {IMPORT_START_MAX} (got {seq_num})"
    ))
}

fn invalid<T>(why: String) -> Outcome<T> {
    Err(Refused::Invalid(why).into())
}
