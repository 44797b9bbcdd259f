//! Translates requests to channels, and their answers, from and into messages between nodes.
//!
//! A message from another node is input: it is checked, and refused if it does not decode.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::batch::{AppendBatch, Form};
use millrace_api::durable::{Conditions, Declined, Producer, Reason};
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, StreamId, StreamletId, WriterId};
use millrace_api::name::FencingToken;
use millrace_api::position::StreamPosition;
use millrace_api::read::Seek;
use millrace_metadata::query::{Fencing, Producers};
use millrace_server_base::rpc::messages::Malformed;
use millrace_server_base::traces::{Span, Trace, Tracer};
use millrace_wal::Frame;
use opentelemetry::trace::{SpanId, TraceId};

use super::pb::{self, link_reply::Reply, read, refusal};
use crate::handle::ReadBounds;
use crate::log::{ChunkLog, Extent, LogPosition};
use crate::message::AppendAck;
use crate::message::{ReadReply, ReadView, Refusal, Source, Unflushed};
use crate::moving::Moved;
use crate::speculation::cut::Cut;
use crate::trims::Spare;
use crate::writers::WriterInput;

pub fn append(batch: &AppendBatch, source: &Source) -> pb::Append {
    pb::Append {
        input: batch.input().clone(),
        writer: source.writer().map(|input| pb::WriterInput {
            writer: input.writer.0,
            opened_at: input.opened_at,
            number: input.number,
            acked_through: input.acked_through,
        }),
        encrypted: batch.form() == Form::Encrypted,
        by_importer: batch.is_by_importer(),
        conditions: batch.conditions().map(conditions),
        key_check: batch.key_check(),
    }
}

pub fn batch(append: &pb::Append) -> Result<AppendBatch, Malformed> {
    let form = if append.encrypted {
        Form::Encrypted
    } else {
        Form::Clear
    };
    let batch = match &append.conditions {
        Some(conditions) => {
            AppendBatch::decode_durable(form, append.input.clone(), from_conditions(conditions)?)
        }
        None => AppendBatch::decode_as(form, append.input.clone()),
    };
    let batch = batch.map_err(|_| Malformed("invalid append"))?;
    Ok(batch
        .with_importer(append.by_importer)
        .with_key_check(append.key_check))
}

pub fn writer_input(input: pb::WriterInput) -> WriterInput {
    WriterInput {
        writer: WriterId(input.writer),
        opened_at: input.opened_at,
        number: input.number,
        acked_through: input.acked_through,
    }
}

pub fn read(seek: Seek, bounds: ReadBounds) -> pb::Read {
    pb::Read {
        seek: Some(match seek {
            Seek::SeqNum(seq_num) => read::Seek::SeqNum(seq_num),
            Seek::Timestamp(timestamp) => read::Seek::Timestamp(timestamp),
        }),
        records_max: bounds.records_max as u64,
        metered_bytes_max: bounds.metered_bytes_max as u64,
        wait: bounds.wait,
        begun: bounds.begun,
    }
}

pub fn seek_and_bounds(read: &pb::Read) -> Result<(Seek, ReadBounds), Malformed> {
    let seek = match read.seek {
        Some(read::Seek::SeqNum(seq_num)) => Seek::SeqNum(seq_num),
        Some(read::Seek::Timestamp(timestamp)) => Seek::Timestamp(timestamp),
        None => return Err(Malformed("read request has no start position")),
    };
    let bounds = ReadBounds {
        records_max: usize::try_from(read.records_max).unwrap_or(usize::MAX),
        metered_bytes_max: usize::try_from(read.metered_bytes_max).unwrap_or(usize::MAX),
        wait: read.wait,
        begun: read.begun,
    };
    Ok((seek, bounds))
}

/// The place below the span.
pub fn trace(span: &Span) -> pb::Trace {
    let (id, span) = span.below().ids();
    pb::Trace {
        id: id.to_bytes().to_vec().into(),
        span: span.to_bytes().to_vec().into(),
    }
}

/// `None` without a collector, and for what makes no sense: it is only a hint.
pub fn from_trace(trace: &pb::Trace, tracer: &Tracer) -> Option<Trace> {
    let (id, span) = (trace.id[..].try_into().ok()?, trace.span[..].try_into().ok()?);
    tracer.go_on(TraceId::from_bytes(id), SpanId::from_bytes(span))
}

pub fn stream_id(bytes: &[u8]) -> Result<StreamId, Malformed> {
    let id = bytes
        .try_into()
        .map_err(|_| Malformed("stream id must be 16 bytes"))?;
    Ok(StreamId::from_bytes(id))
}

pub fn ack_reply(answer: Result<AppendAck, Refusal>, applied: u64) -> Reply {
    match answer {
        Ok(ack) => Reply::Ack(pb::Ack {
            start: Some(position(ack.start)),
            end: Some(position(ack.end)),
            tail: Some(position(ack.tail)),
        }),
        Err(refused) => refusal_reply(refused, applied),
    }
}

pub fn moved(moved: Moved) -> pb::Moved {
    pb::Moved {
        stood_still_us: u64::try_from(moved.stood_still.as_micros()).unwrap_or(u64::MAX),
    }
}

pub fn from_moved(moved: pb::Moved) -> Moved {
    Moved {
        stood_still: Duration::from_micros(moved.stood_still_us),
    }
}

pub fn cut(cut: Cut) -> pb::Cut {
    pb::Cut {
        tail: Some(position(cut.tail)),
        fencing_token: cut.fencing.token.to_string(),
        fenced_at: cut.fencing.seq_num,
        closed_at: cut.fencing.closed_at,
        producers: cut.producers.map(|table| table.encode().into()),
        trim: cut.trim,
        spare: cut.spare.map(|spare| pb::Spare {
            from: spare.from,
            lasts_us: u64::try_from(spare.lasts.as_micros()).unwrap_or(u64::MAX),
        }),
        forgotten: cut.forgotten,
        writers: cut.writers.into(),
    }
}

pub fn from_cut(cut: pb::Cut) -> Result<Cut, Malformed> {
    Ok(Cut {
        tail: from_position(cut.tail)?,
        fencing: Fencing {
            token: FencingToken::new(cut.fencing_token).map_err(|_| Malformed("invalid fencing token"))?,
            seq_num: cut.fenced_at,
            closed_at: cut.closed_at,
        },
        producers: cut
            .producers
            .map(|table| Producers::decode(&table).map(Box::new))
            .transpose()
            .map_err(|_| Malformed("invalid table of producers"))?,
        trim: cut.trim,
        spare: cut.spare.map(|spare| Spare {
            from: spare.from,
            lasts: Duration::from_micros(spare.lasts_us),
        }),
        forgotten: cut.forgotten,
        writers: cut.writers.to_vec(),
    })
}

pub fn ack(ack: pb::Ack) -> Result<AppendAck, Malformed> {
    Ok(AppendAck {
        start: from_position(ack.start)?,
        end: from_position(ack.end)?,
        tail: from_position(ack.tail)?,
    })
}

pub fn read_reply(answer: Result<ReadReply, Refusal>, applied: u64, omits_tag: bool) -> Reply {
    let from_view = |view: ReadView| {
        let tag = if omits_tag { 0 } else { view.tag };
        from_view(ReadView { tag, ..view })
    };
    match answer {
        Ok(ReadReply::Frames { frames, view }) => Reply::Frames(pb::Frames {
            view: Some(from_view(view)),
            frames: frames.iter().map(|frame| frame.bytes.clone()).collect(),
        }),
        Ok(ReadReply::Chunks {
            start,
            streamlet,
            end,
            log,
            view,
        }) => Reply::Chunks(pb::Chunks {
            view: Some(from_view(view)),
            start_epoch: start.epoch.0,
            start_slot: start.slot.0,
            streamlet: streamlet.0,
            end,
            log: log.extents_from(start).map(extent).collect(),
        }),
        Ok(ReadReply::Segments { end, known_at, view }) => Reply::Segments(pb::Segments {
            view: Some(from_view(view)),
            end,
            known_at,
        }),
        Ok(ReadReply::AtTail { view }) => Reply::AtTail(from_view(view)),
        Err(refused) => refusal_reply(refused, applied),
    }
}

fn extent(extent: Extent) -> pb::Extent {
    pb::Extent {
        epoch: extent.epoch.0,
        first: extent.first.0,
        end: extent.end.0,
    }
}

/// The answer to a read of `channel`.
pub fn from_read_reply(reply: Reply, channel: ChannelId) -> Result<ReadReply, Malformed> {
    Ok(match reply {
        Reply::Frames(answer) => {
            let frames = answer.frames.iter().map(Frame::decode);
            ReadReply::Frames {
                frames: frames
                    .collect::<Result<Arc<[_]>, _>>()
                    .map_err(|_| Malformed("invalid frame"))?,
                view: view(answer.view)?,
            }
        }
        Reply::Chunks(answer) => {
            let extents = answer.log.iter().map(|extent| Extent {
                epoch: Epoch(extent.epoch),
                first: ChunkSeq(extent.first),
                end: ChunkSeq(extent.end),
            });
            ReadReply::Chunks {
                start: LogPosition {
                    epoch: Epoch(answer.start_epoch),
                    slot: ChunkSeq(answer.start_slot),
                },
                streamlet: StreamletId(answer.streamlet),
                end: answer.end,
                log: Arc::new(
                    ChunkLog::from_extents(channel, extents.collect())
                        .ok_or(Malformed("extents are out of order"))?,
                ),
                view: view(answer.view)?,
            }
        }
        Reply::Segments(answer) => ReadReply::Segments {
            end: answer.end,
            known_at: answer.known_at,
            view: view(answer.view)?,
        },
        Reply::AtTail(at) => ReadReply::AtTail {
            view: view(Some(at))?,
        },
        _ => return Err(Malformed("response does not match the request")),
    })
}

fn from_view(view: ReadView) -> pb::View {
    pb::View {
        tail: Some(position(view.tail)),
        trim: view.trim,
        closed_at: view.closed_at,
        trim_point: (view.trim_point != view.trim).then_some(view.trim_point),
        unflushed_records: view.unflushed.records,
        unflushed_bytes: view.unflushed.metered_bytes,
        tag: view.tag,
    }
}

fn view(view: Option<pb::View>) -> Result<ReadView, Malformed> {
    let view = view.ok_or(Malformed("response has no stream state"))?;
    Ok(ReadView {
        tail: from_position(view.tail)?,
        trim: view.trim,
        closed_at: view.closed_at,
        trim_point: view.trim_point.unwrap_or(view.trim).max(view.trim),
        unflushed: Unflushed {
            records: view.unflushed_records,
            metered_bytes: view.unflushed_bytes,
        },
        tag: view.tag,
    })
}

pub fn position(at: StreamPosition) -> pb::Position {
    pb::Position {
        seq_num: at.seq_num,
        timestamp: at.timestamp,
    }
}

pub fn from_position(at: Option<pb::Position>) -> Result<StreamPosition, Malformed> {
    let at = at.ok_or(Malformed("missing position"))?;
    Ok(StreamPosition::new(at.seq_num, at.timestamp))
}

/// `applied` is the log index of the metadata by which the channel was found not to be here.
pub fn refusal_reply(refused: Refusal, applied: u64) -> Reply {
    use refusal::Refusal as Kind;
    let kind = match refused {
        Refusal::NotHere { .. } => Kind::NotHere(applied),
        Refusal::Moving { to } => Kind::Moving(to.0),
        Refusal::Deleting => Kind::Deleting(true),
        Refusal::NotFound => Kind::NotFound(true),
        Refusal::FencingTokenMismatch { actual } => Kind::FencingTokenMismatch(actual.to_string()),
        Refusal::SeqNumMismatch { next } => Kind::SeqNumMismatch(next),
        Refusal::WrongKey => Kind::WrongKey(true),
        Refusal::Declined(answer) => Kind::Declined(declined(answer)),
        Refusal::Invalid(why) => Kind::Invalid(why),
        Refusal::SessionEnded => Kind::SessionEnded(true),
        Refusal::WriterUnknown => Kind::WriterUnknown(true),
        Refusal::Stopped | Refusal::Unreachable => Kind::Stopped(true),
        Refusal::Unknown => Kind::Unknown(true),
        Refusal::NoLease => Kind::NoLease(true),
        Refusal::Metadata(why) => Kind::Metadata(why),
        Refusal::Full => Kind::Full(true),
        Refusal::DiskFull => Kind::Full(false),
    };
    Reply::Refusal(pb::Refusal { refusal: Some(kind) })
}

pub fn from_refusal(refused: pb::Refusal) -> Result<Refusal, Malformed> {
    use refusal::Refusal as Kind;
    Ok(
        match refused
            .refusal
            .ok_or(Malformed("unknown error type, possibly from a newer release"))?
        {
            Kind::NotHere(applied) => Refusal::NotHere { applied },
            Kind::Moving(to) => Refusal::Moving { to: ChannelId(to) },
            Kind::Deleting(_) => Refusal::Deleting,
            Kind::NotFound(_) => Refusal::NotFound,
            Kind::FencingTokenMismatch(actual) => Refusal::FencingTokenMismatch {
                actual: FencingToken::new(actual).map_err(|_| Malformed("invalid fencing token"))?,
            },
            Kind::SeqNumMismatch(next) => Refusal::SeqNumMismatch { next },
            Kind::WrongKey(_) => Refusal::WrongKey,
            Kind::Declined(answer) => Refusal::Declined(from_declined(answer)?),
            Kind::Invalid(why) => Refusal::Invalid(why),
            Kind::SessionEnded(_) => Refusal::SessionEnded,
            Kind::WriterUnknown(_) => Refusal::WriterUnknown,
            Kind::Stopped(_) => Refusal::Stopped,
            Kind::Unknown(_) => Refusal::Unknown,
            Kind::Metadata(why) => Refusal::Metadata(why),
            Kind::NoLease(_) => Refusal::NoLease,
            Kind::Busy(_) => Refusal::Stopped,
            Kind::Full(true) => Refusal::Full,
            Kind::Full(false) => Refusal::DiskFull,
        },
    )
}

fn conditions(conditions: &Conditions) -> pb::Conditions {
    pb::Conditions {
        producer: conditions.producer.map(|it| pb::conditions::Producer {
            key: it.key.to_be_bytes().to_vec().into(),
            epoch: it.epoch,
            seq: it.seq,
        }),
        stream_seq: conditions.stream_seq.clone(),
        is_first: conditions.is_first,
        is_resent: conditions.is_resent,
    }
}

fn from_conditions(conditions: &pb::Conditions) -> Result<Conditions, Malformed> {
    let producer = conditions.producer.as_ref().map(|it| {
        let key = it.key[..]
            .try_into()
            .map_err(|_| Malformed("producer key must be 16 bytes"))?;
        Ok(Producer {
            key: u128::from_be_bytes(key),
            epoch: it.epoch,
            seq: it.seq,
        })
    });
    Ok(Conditions {
        producer: producer.transpose()?,
        stream_seq: conditions.stream_seq.clone(),
        is_first: conditions.is_first,
        is_resent: conditions.is_resent,
    })
}

fn declined(answer: Declined) -> pb::Declined {
    use pb::declined::Reason as Kind;
    let reason = match answer.reason {
        Reason::Closed => Kind::Closed(true),
        Reason::Duplicate(number) => Kind::Duplicate(number),
        Reason::StaleEpoch(number) => Kind::StaleEpoch(number),
        Reason::EpochNotAtZero => Kind::EpochNotAtZero(true),
        Reason::Gap(number) => Kind::Gap(number),
        Reason::AwaitsEarlier => Kind::AwaitsEarlier(true),
        Reason::Forgotten => Kind::Forgotten(true),
        Reason::StreamSeq => Kind::StreamSeq(true),
    };
    pb::Declined {
        reason: Some(reason),
        end: answer.end,
        is_closed: answer.is_closed,
    }
}

fn from_declined(answer: pb::Declined) -> Result<Declined, Malformed> {
    use pb::declined::Reason as Kind;
    let reason = match answer
        .reason
        .ok_or(Malformed("unknown reason, possibly from a newer release"))?
    {
        Kind::Closed(_) => Reason::Closed,
        Kind::Duplicate(number) => Reason::Duplicate(number),
        Kind::StaleEpoch(number) => Reason::StaleEpoch(number),
        Kind::EpochNotAtZero(_) => Reason::EpochNotAtZero,
        Kind::Gap(number) => Reason::Gap(number),
        Kind::AwaitsEarlier(_) => Reason::AwaitsEarlier,
        Kind::Forgotten(_) => Reason::Forgotten,
        Kind::StreamSeq(_) => Reason::StreamSeq,
    };
    Ok(Declined {
        reason,
        end: answer.end,
        is_closed: answer.is_closed,
    })
}
