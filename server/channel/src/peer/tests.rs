//! Every field of a link's messages survives [`codec`] and [`parts`].

use bytes::{BufMut, Bytes, BytesMut};
use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::id::{ChannelId, StreamId, StreamletId, WriterId};
use millrace_api::position::StreamPosition;
use millrace_api::proto::AppendInput;
use millrace_api::read::Seek;
use millrace_metadata::query::Producers;
use millrace_server_base::rpc::framing::HEAD_LEN;
use millrace_server_base::rpc::messages::Malformed;
use millrace_server_base::traces::Made;
use millrace_testkit::codecs::{Codecs, Rules, Sample, Value};
use millrace_wal::format::{FrameFlags, FrameHeader, FrameKind, FrameWriter};
use prost::Message;

use super::pb::link_reply::Reply;
use super::pb::link_request::Request;
use super::{codec, parts, pb};
use crate::handle::ReadBounds;
use crate::message::{AppendAck, ReadReply, Refusal, SessionGate, Source};
use crate::moving::Moved;
use crate::speculation::cut::Cut;
use crate::writers::WriterInput;

const RULES: Rules = Rules {
    package: "millrace.peer.v1",
    valid_forms,
    never_empty: &[
        "Declined.awaits_earlier",
        "Declined.closed",
        "Declined.epoch_not_at_zero",
        "Declined.forgotten",
        "Declined.stream_seq",
        "Extent.epoch",
        "Refusal.deleting",
        "Refusal.no_lease",
        "Refusal.not_found",
        "Refusal.session_ended",
        "Refusal.stopped",
        "Refusal.unknown",
        "Refusal.writer_unknown",
        "Refusal.wrong_key",
        "View.trim_point",
    ],
    renamed: &[
        ("Append.encrypted", "form"),
        ("Cut.fenced_at", "fencing_seq_num"),
        ("Spare.lasts_us", "lasts"),
    ],
};

fn valid_forms(sample: Sample) -> Vec<Sample> {
    match sample.name().as_str() {
        "Append" => {
            // A command is valid in both clear and encrypted streams.
            let input = AppendInput {
                records: vec![Command::Trim(7).to_record()],
                ..AppendInput::default()
            };
            vec![sample.with("input", Value::Bytes(input.encode_to_vec().into()))]
        }
        "Cut" => {
            let table = Producers {
                forgotten: Some(7),
                ..Producers::default()
            };
            vec![sample.with("producers", Value::Bytes(table.encode().into()))]
        }
        "Frames" => vec![sample.with("frames", Value::List(vec![frame(1), frame(2)]))],
        "View" => vec![sample.clone(), sample.without(&["trim_point"])],
        "Refusal" if sample.has("busy") => Vec::new(),
        _ => vec![sample],
    }
}

fn frame(first_seq: u64) -> Value {
    let mut buffer = BytesMut::new();
    let mut writer = FrameWriter::begin(&mut buffer, 4);
    writer.body().put_slice(b"body");
    let frame = writer.finish(FrameHeader {
        kind: FrameKind::Records,
        flags: FrameFlags::NONE,
        stream: StreamId(1),
        streamlet: StreamletId(1),
        first_seq,
        record_count: 1,
        metered_bytes: 12,
        first_timestamp: 0,
        last_timestamp: 0,
        writer: WriterId(0),
        number: 0,
        body_len: 0,
        body_crc: 0,
    });
    Value::Bytes(frame.bytes)
}

/// The part of a request that [`codec`] converts. The rest stays in the message.
#[derive(Debug)]
enum DecodedRequest {
    Append(AppendBatch, Option<WriterInput>),
    Read((Seek, ReadBounds)),
    Offer(u64, Option<Cut>),
    Other(Request),
}

fn decode_request(bytes: &[u8]) -> Result<(pb::LinkRequest, DecodedRequest), Malformed> {
    let mut message = pb::LinkRequest::decode(bytes).unwrap();
    let request = match message.request.take().unwrap() {
        Request::Append(it) => DecodedRequest::Append(codec::batch(&it)?, it.writer.map(codec::writer_input)),
        Request::Read(it) => DecodedRequest::Read(codec::seek_and_bounds(&it)?),
        Request::Offer(it) => DecodedRequest::Offer(it.streamlet, it.cut.map(codec::from_cut).transpose()?),
        other => DecodedRequest::Other(other),
    };
    Ok((message, request))
}

fn encode_request((mut message, request): (pb::LinkRequest, DecodedRequest)) -> Vec<u8> {
    message.request = Some(match request {
        DecodedRequest::Append(batch, writer) => {
            let source = writer.map_or(Source::Unary, |it| Source::Writer(SessionGate::default(), it));
            Request::Append(codec::append(&batch, &source))
        }
        DecodedRequest::Read((seek, bounds)) => Request::Read(codec::read(seek, bounds)),
        DecodedRequest::Offer(streamlet, cut) => Request::Offer(pb::Offer {
            streamlet,
            cut: cut.map(codec::cut),
        }),
        DecodedRequest::Other(request) => request,
    });
    unframed(&parts::request_parts(message))
}

#[derive(Debug)]
enum DecodedReply {
    Ack(AppendAck),
    Read(ReadReply),
    Tail(StreamPosition),
    Moved(Moved),
    Refusal(Refusal),
    Other(Reply),
}

fn decode_reply(bytes: &[u8]) -> Result<(u64, DecodedReply), Malformed> {
    let message = pb::LinkReply::decode(bytes).unwrap();
    let reply = match message.reply.unwrap() {
        Reply::Ack(it) => DecodedReply::Ack(codec::ack(it)?),
        Reply::Tail(it) => DecodedReply::Tail(codec::from_position(Some(it))?),
        Reply::Moved(it) => DecodedReply::Moved(codec::from_moved(it)),
        Reply::Refusal(it) => DecodedReply::Refusal(codec::from_refusal(it)?),
        empty @ (Reply::Refreshed(_) | Reply::Accepted(_)) => DecodedReply::Other(empty),
        read => DecodedReply::Read(codec::from_read_reply(read, ChannelId(1))?),
    };
    Ok((message.id, reply))
}

fn encode_reply((id, reply): (u64, DecodedReply)) -> Vec<u8> {
    let reply = Some(match reply {
        DecodedReply::Ack(it) => codec::ack_reply(Ok(it), 0),
        DecodedReply::Read(it) => codec::read_reply(Ok(it), 0, false),
        DecodedReply::Tail(it) => Reply::Tail(codec::position(it)),
        DecodedReply::Moved(it) => Reply::Moved(codec::moved(it)),
        DecodedReply::Refusal(it @ Refusal::NotHere { applied }) => codec::refusal_reply(it, applied),
        DecodedReply::Refusal(it) => codec::refusal_reply(it, 0),
        DecodedReply::Other(reply) => reply,
    });
    unframed(&parts::reply_parts(pb::LinkReply { id, reply }))
}

fn unframed(parts: &[Bytes]) -> Vec<u8> {
    parts.concat().split_off(HEAD_LEN)
}

#[test]
fn every_field_of_a_link_survives_its_codec() {
    let mut codecs = Codecs::new(env!("CARGO_MANIFEST_DIR"), RULES);
    codecs.check("LinkRequest", decode_request, encode_request);
    codecs.check("LinkReply", decode_reply, encode_reply);
    // These have no codec: both sides use the generated types.
    codecs.expect_every_message_except(&[
        "AnnounceRequest",
        "AnnounceResponse",
        "HeartbeatRequest",
        "HeartbeatResponse",
    ]);
    codecs.finish(&["Refusal.busy"]);
}

#[test]
fn busy_and_unreachable_arrive_as_stopped() {
    let refusal = Some(pb::refusal::Refusal::Busy(true));
    assert_eq!(codec::from_refusal(pb::Refusal { refusal }), Ok(Refusal::Stopped));
    let [unreachable, stopped] =
        [Refusal::Unreachable, Refusal::Stopped].map(|it| codec::refusal_reply(it, 0));
    assert_eq!(unreachable, stopped);
}

#[test]
fn a_trace_continues_below_the_span_that_sent_it() {
    let (tracer, _spans) = Made::by_all();
    let span = tracer.begin("append", None).unwrap();
    let received = codec::from_trace(&codec::trace(&span), &tracer).unwrap();
    assert_eq!(received.ids(), span.below().ids());
}
