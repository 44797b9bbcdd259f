//! A stream that is being imported, and appends that come from an importer.

use super::*;

const START: u64 = 1 << 62;

fn opened(importing: bool) -> Channel {
    let grace = Duration::from_secs(60);
    let mut channel = Channel::without_streams(ChannelLimits {
        chunk_bytes: 1 << 20,
        linger: Duration::ZERO,
        write_budget: None,
        recent_bytes: 1 << 20,
        keeps_flushed: true,
        flush: FlushLimits::default(),
        trims: TrimGrace {
            readers: grace,
            own_batch: grace,
        },
        disk: Allowance::default(),
    });
    let tail = StreamPosition::new(START, 7);
    let start = StreamletStart {
        has_first_append: false,
        tag: 1,
        producers: None,
        id: StreamletId(3),
        basin: BasinId(2),
        config: ResolvedStreamConfig::default(),
        tail,
        flushed: tail,
        fencing: Fencing::default(),
        trim: START,
        forgotten: START,
        importing,
    };
    channel.state.open(STREAM, start, Writers::default(), channel.now);
    channel
}

fn import(channel: &mut Channel, match_seq_num: Option<u64>, record: proto::AppendRecord) -> AppendReply {
    let input = proto::AppendInput {
        match_seq_num,
        ..input(vec![record])
    };
    let batch = AppendBatch::from_proto(input).unwrap();
    channel.append_batch(batch.with_importer(true), Source::Unary)
}

#[test]
fn only_the_importer_appends_and_only_until_the_end() {
    let mut channel = opened(true);
    assert!(refusal(channel.append(one("early"))).is_elsewhere());
    let unconditional = refusal(import(&mut channel, None, record("a")));
    assert!(matches!(unconditional, Refusal::Invalid(_)));
    let fence = import(&mut channel, Some(START), command("fence", b"writer"));
    let next = import(&mut channel, Some(START + 1), record("a"));
    let slot = channel.write();
    channel.durable(slot);
    assert_eq!(ack(fence).start.seq_num, START);
    assert_eq!(ack(next).end.seq_num, START + 2);

    let mut ended = opened(false);
    let late = refusal(import(&mut ended, Some(START), record("a")));
    assert!(matches!(late, Refusal::Invalid(_)));
    assert_eq!(ended.acknowledged(one("b")).start.seq_num, START);
}

#[test]
fn an_importing_stream_rests_once_it_is_flushed_even_after_a_trim() {
    let mut channel = opened(true);
    let now = channel.now;
    let _trim = import(
        &mut channel,
        Some(START),
        command("trim", &u64::MAX.to_be_bytes()),
    );
    assert!(channel.state.deactivate(STREAM, now, now).is_none(), "in flight");
    let slot = channel.write();
    channel.durable(slot);
    assert!(channel.state.deactivate(STREAM, now, now).is_none(), "unflushed");
    let plan = channel.begin_flush();
    channel.state.flushed(plan.seq, 77);
    let standing = channel.state.deactivate(STREAM, now, now).expect("it is flushed");
    assert_eq!((standing.tail.seq_num, standing.trim), (START + 1, START + 1));
}
