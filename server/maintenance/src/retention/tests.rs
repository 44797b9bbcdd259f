//! The streams and records of the fixture are from 1970, so the default retention has passed.

use millrace_api::access::{Expiry, Scope};
use millrace_api::config::{RetentionPolicy, StreamConfig};
use millrace_api::durable;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_metadata::command::{
    CreateDurableStream, CreateMode, CreateStream, DeactivateStream, DeleteDueStreams, FlushedRecords,
    IssueToken, RenewStream, SetVersion,
};
use millrace_metadata::query::{AccessTokenRecord, DurableSettings};
use millrace_metadata::record::Period;
use millrace_metadata::version::{Feature, Version};
use millrace_server_base::clock::MedianClock;
use millrace_server_base::deletions::Cause;
use millrace_server_base::env::{Ambient, Env};
use millrace_server_base::ttl::Periods;
use millrace_server_stores::fixture::{Fixture, NODE, STREAM};
use millrace_wal::ReadRange;

use super::*;
use crate::trims::Trims;

/// A machine on which no time passes.
struct Frozen;

impl Ambient for Frozen {
    fn now_ms(&self) -> u64 {
        0
    }

    fn boot(&self) -> Duration {
        Duration::ZERO
    }

    fn random_u128(&self) -> u128 {
        0
    }
}

struct Unaudited(Meta);

#[async_trait::async_trait]
impl StreamDeleter for Unaudited {
    async fn delete_due(&self, _: &[StreamRecord], command: DeleteDueStreams) -> Result<(), MetaError> {
        self.0.propose(command).await.map(drop)
    }
}

fn retention(fixture: &Fixture) -> Retention {
    let (meta, clock) = (fixture.cell.meta.clone(), CellClock::alone(Env::system().ambient));
    Retention {
        node: NODE,
        ttls: Ttls::new(meta.clone(), clock.clone()).0,
        deleter: Arc::new(Unaudited(meta.clone())),
        deletions: Deletions::default(),
        clock,
        chains: fixture.chains(),
        channels: Channels::new(NODE, meta.clone(), None),
        meta,
        interval: Duration::ZERO,
        untold: Mutex::default(),
        trimmed: MostlyTrimmed::new(0, Duration::ZERO),
        trimmed_after: Mutex::default(),
    }
}

fn deleted_when_empty_for(secs: u64) -> StreamConfig {
    StreamConfig {
        delete_on_empty_min_age_secs: Some(secs),
        ..StreamConfig::default()
    }
}

fn record(fixture: &Fixture, stream: StreamId) -> StreamRecord {
    fixture.cell.meta.state().stream_by_id(stream).unwrap().unwrap()
}

#[tokio::test]
async fn a_round_reads_no_stream_that_is_not_due() {
    let fixture = Fixture::new().await;
    let retention = retention(&fixture);
    let centuries = 200 * 365 * 24 * 3600;
    let kept = StreamConfig {
        retention: Some(RetentionPolicy::Age(centuries)),
        ..StreamConfig::default()
    };
    let with_records = fixture.create_streams(1..11, kept).await;
    fixture.flush_one_record_each(&with_records).await;
    fixture
        .create_streams(11..21, deleted_when_empty_for(centuries))
        .await;
    fixture.create_streams(21..31, StreamConfig::default()).await;
    assert_eq!(
        retention.pass(&Round::default()).await.unwrap(),
        31,
        "without the index"
    );
    fixture.index().await;
    assert_eq!(retention.pass(&Round::default()).await.unwrap(), 0);
    let due = fixture.create_streams(31..33, deleted_when_empty_for(1)).await;
    assert_eq!(retention.pass(&Round::default()).await.unwrap(), 2);
    assert!(
        due.iter()
            .all(|stream| record(&fixture, *stream).deletion.is_some())
    );
    assert_eq!(retention.pass(&Round::default()).await.unwrap(), 0);
}

#[tokio::test]
async fn one_round_serves_all_that_is_due_with_or_without_the_index() {
    let count = 2 * PAGE as u128 + 1;
    for is_indexed in [false, true] {
        let fixture = Fixture::new().await;
        let old = fixture
            .create_streams(1..count + 1, StreamConfig::default())
            .await;
        fixture.flush_one_record_each(&old).await;
        let empty = fixture
            .create_streams(1000..1000 + count, deleted_when_empty_for(1))
            .await;
        if is_indexed {
            fixture.index().await;
        }
        let mut retention = retention(&fixture);
        retention.node = fixture.stand_in().await;
        let before = fixture.cell.meta.applied_index();
        retention.pass(&Round::default()).await.unwrap();
        let entries = fixture.cell.meta.applied_index() - before;
        assert_eq!(entries, 6, "one for each page and kind");
        assert!(old.iter().all(|stream| record(&fixture, *stream).trim == 1));
        assert!(
            empty
                .iter()
                .all(|stream| record(&fixture, *stream).deletion.is_some())
        );
    }
}

#[tokio::test]
async fn a_round_deletes_expired_streams_with_or_without_the_index() {
    use durable::Expiry::{AtMs, TtlSecs};
    for is_indexed in [false, true] {
        let fixture = Fixture::new().await;
        fixture.finalize().await;
        let (meta, now_ms) = (&fixture.cell.meta, Env::system().now_ms());
        let rules = [TtlSecs(3600), TtlSecs(3600), AtMs(2), AtMs(2 * now_ms)];
        let ids = [1, 2, 3, 4].map(StreamId);
        for (id, expiry) in ids.into_iter().zip(rules) {
            let create = CreateDurableStream {
                create: CreateStream {
                    basin: BasinName::new("basin-one").unwrap(),
                    name: StreamName::new(id.to_string()).unwrap(),
                    id,
                    config: StreamConfig::default(),
                    class_name: None,
                    mode: CreateMode::Ensure,
                    now_ms: 1,
                },
                settings: DurableSettings {
                    expiry: Some(expiry),
                    ..record(&fixture, STREAM).durable_settings().into_owned()
                },
                most: None,
                channel: None,
                replaces: None,
                start: 0,
                cipher: None,
            };
            meta.propose(create).await.unwrap();
        }
        if is_indexed {
            fixture.index().await;
        }
        let stream = ids[1];
        meta.propose(RenewStream { stream, now_ms }).await.unwrap();
        let retention = retention(&fixture);
        let deleted = || ids.map(|id| record(&fixture, id).deletion.is_some());
        retention.pass(&Round::default()).await.unwrap();
        assert_eq!(deleted(), [false, false, true, false], "a TTL needs uptime");
        let full = Some(Period {
            since_ms: 0,
            until_ms: now_ms,
        });
        retention.ttls.add_uptime(
            Periods {
                full,
                ..Periods::default()
            },
            0,
        );
        retention.pass(&Round::default()).await.unwrap();
        assert_eq!(deleted(), [true, false, true, false]);
    }
}

#[test]
fn what_another_node_leaves_overdue_is_served_by_one_more_node() {
    let stream = Share::part(0, 3).streams().0;
    let servers =
        |at_ms| [0, 1, 2].map(|index| is_served(&Due { at_ms, stream }, &[Share::part(index, 3)], 100));
    assert_eq!(servers(100), [true, false, false]);
    assert_eq!(servers(99), [true, false, true]);
}

#[tokio::test]
async fn nothing_is_deleted_by_the_later_of_two_clocks() {
    let fixture = Fixture::new().await;
    fixture.flush(1, 1).await;
    fixture.finalize().await;
    let empty = fixture.create_streams(1..2, deleted_when_empty_for(1)).await[0];
    fixture
        .create_durable(2, "dated", durable::Expiry::AtMs(500), None)
        .await;
    let meta = &fixture.cell.meta;
    let token = AccessTokenRecord {
        id: AccessTokenId::new("dated").unwrap(),
        secret_hash: [1; 32],
        scope: Scope::all(),
        auto_prefix: false,
        stream_prefix: String::new(),
        expires_at: Some(Expiry::parse("1970-01-01T00:00:01Z").unwrap()),
        issuers: Vec::new(),
    };
    let issue = IssueToken {
        token,
        now_ms: 1,
        quotas: Vec::new(),
    };
    meta.propose(issue).await.unwrap();
    let later_ms = Env::system().now_ms();
    for earlier_ms in [100, later_ms] {
        let clock = CellClock::among_others(Arc::new(Frozen));
        // Streams with delete-on-empty wait anyway while the clocks are a minute apart.
        for later_ms in [earlier_ms + 50_000, later_ms] {
            clock.hear(MedianClock { earlier_ms, later_ms });
            let retention = Retention {
                clock: clock.clone(),
                ttls: Ttls::new(meta.clone(), clock.clone()).0,
                ..retention(&fixture)
            };
            retention.pass(&Round::default()).await.unwrap();
        }
        let deleted = [
            record(&fixture, STREAM).trim > 0,
            record(&fixture, empty).deletion.is_some(),
            record(&fixture, StreamId(2)).deletion.is_some(),
            !meta.state().has_expired_access_tokens(u64::MAX).unwrap(),
        ];
        assert_eq!(deleted, [earlier_ms == later_ms; 4]);
    }
}

#[tokio::test]
async fn nothing_is_served_before_the_node_has_heard_the_time() {
    let fixture = Fixture::new().await;
    fixture.flush(1, 1).await;
    fixture.index().await;
    let retention = Retention {
        clock: CellClock::among_others(Env::system().ambient),
        ..retention(&fixture)
    };
    assert_eq!(retention.pass(&Round::default()).await.unwrap(), 0);
    assert_eq!(record(&fixture, STREAM).trim, 0);
}

#[tokio::test]
async fn a_disputed_clock_does_not_start_the_delete_on_empty_timer() {
    let fixture = Fixture::new().await;
    let streams = fixture.create_streams(1..2, deleted_when_empty_for(3600)).await;
    fixture.flush_one_record_each(&streams).await;
    let retention = Retention {
        clock: CellClock::among_others(Env::system().ambient),
        ..retention(&fixture)
    };
    let now_ms = Env::system().now_ms();
    for (other_ms, trim) in [(now_ms / 2, 0), (now_ms, 1)] {
        retention
            .clock
            .hear(MedianClock::of(vec![other_ms, now_ms]).unwrap());
        retention.pass(&Round::default()).await.unwrap();
        assert_eq!(record(&fixture, streams[0]).trim, trim);
    }
}

#[tokio::test]
async fn a_node_reads_only_its_share_and_what_is_overdue_in_the_next() {
    let fixture = Fixture::new().await;
    fixture.index().await;
    let config = deleted_when_empty_for(1);
    let low = fixture.create_streams(1..2, config).await;
    let own = fixture
        .create_streams(u128::MAX / 2..u128::MAX / 2 + 1, config)
        .await;
    let high = fixture.create_streams(u128::MAX - 1..u128::MAX, config).await;
    let round = Round::default();
    let drops = Drops::new(&fixture.cell.meta, &round);
    let read = retention(&fixture)
        .serve_due(&[Share::part(1, 3)], &drops)
        .await
        .unwrap();
    let deleted = [low[0], own[0], high[0]].map(|stream| record(&fixture, stream).deletion.is_some());
    assert_eq!((read, deleted), (2, [false, true, true]));
}

#[tokio::test]
async fn a_missing_manifest_delays_no_other_stream_and_is_tried_once_in_a_round() {
    let fixture = Fixture::new().await;
    for slot in 1..=5 {
        fixture.flush(1, slot).await;
    }
    let manifest = fixture.pack(0, 4).await.to_string();
    let store = &fixture.cell.segments;
    let bytes = store.get(&manifest, ReadRange::Full).await.unwrap().unwrap();
    store.delete(&millrace_wal::unproven(&manifest)).await.unwrap();
    let later = fixture
        .create_streams(STREAM.0 + 1..STREAM.0 + 2, StreamConfig::default())
        .await;
    fixture.flush_one_record_each(&later).await;
    fixture.index().await;
    let retention = retention(&fixture);
    assert_eq!(retention.pass(&Round::default()).await.unwrap(), 2);
    assert_eq!(
        [STREAM, later[0]].map(|stream| record(&fixture, stream).trim),
        [0, 1]
    );
    let round = Round::default();
    assert_eq!(retention.pass(&round).await.unwrap(), 1);
    assert!(matches!(round.finish(), (1, Some(_))));
    fixture.put(manifest, bytes).await;
    retention.pass(&Round::default()).await.unwrap();
    assert_eq!(record(&fixture, STREAM).trim, 5);
}

#[tokio::test]
async fn a_mostly_trimmed_stream_is_passed_to_the_compaction() {
    let fixture = Fixture::new().await;
    fixture.index().await;
    fixture
        .flush_changed(10, 1, |flushed, objects| {
            let FlushedRecords::Run(run) = &mut flushed.records else {
                unreachable!()
            };
            run.place.frames_len += 8 << 20;
            objects[0].len += 8 << 20;
            flushed.trim = 9;
        })
        .await;
    let retention = retention(&fixture);
    for _ in 0..2 {
        let read = retention.find_mostly_trimmed(&[Share::part(0, 1)]).await.unwrap();
        assert_eq!((read, retention.trimmed.next()), (1, Some((STREAM, 9))));
    }
}

#[tokio::test]
async fn expired_tokens_are_removed() {
    let fixture = Fixture::new().await;
    let meta = &fixture.cell.meta;
    for (secret, year) in [(1u8, 1971), (2, 2200)] {
        let token = AccessTokenRecord {
            id: AccessTokenId::new(format!("until-{year}")).unwrap(),
            secret_hash: [secret; 32],
            scope: Scope::all(),
            auto_prefix: false,
            stream_prefix: String::new(),
            expires_at: Some(Expiry::parse(format!("{year}-01-01T00:00:00Z")).unwrap()),
            issuers: Vec::new(),
        };
        let issue = IssueToken {
            token,
            now_ms: 1,
            quotas: Vec::new(),
        };
        meta.propose(issue).await.unwrap();
    }
    let is_stored = |secret: u8| meta.state().access_token_like(&[secret; 32]).unwrap().is_some();
    let retention = retention(&fixture);
    retention.pass(&Round::default()).await.unwrap();
    assert_eq!([1, 2].map(is_stored), [false, true]);
    assert_eq!(retention.deletions.get(Cause::TokenExpiry), 1);
}

#[tokio::test]
async fn one_pass_drops_trimmed_segments_and_manifests_on_every_page() {
    assert_eq!(batches_of_a_trim_pass(Version(5)).await, 0);
}

#[tokio::test]
async fn a_page_of_trimmed_streams_takes_one_entry() {
    assert_eq!(batches_of_a_trim_pass(Feature::BatchedTrims.since()).await, 2);
}

/// Trims two pages of short streams and one stream with manifests.
async fn batches_of_a_trim_pass(version: Version) -> u64 {
    let fixture = Fixture::new().await;
    fixture.cell.meta.propose(SetVersion { version }).await.unwrap();
    let mut streams = fixture.pad_streams(4).await;
    fixture.flush_one_record_each(&streams).await;
    fixture.flush_and_pack_three().await;
    fixture.flush_a_trim(1, 8).await;
    let meta = &fixture.cell.meta;
    for &stream in &streams {
        let stream = record(&fixture, stream);
        let open = stream.open.unwrap();
        let trim = DeactivateStream {
            stream: stream.id,
            streamlet: open.streamlet,
            channel: open.channel,
            epoch: fixture.channel().epoch,
            tail: stream.tail,
            flushed: 1,
            fencing: stream.fencing,
            trim: 1,
            forgotten: 0,
            now_ms: 1,
        };
        meta.propose(trim).await.unwrap();
    }
    streams.push(STREAM);
    assert_eq!(meta.state().trimmed_streams(None, 0).unwrap(), streams);
    let mut trims = Trims::new(NODE, retention(&fixture).clock, fixture.chains(), Duration::ZERO);
    trims.run(&Round::default()).await.unwrap();
    assert_eq!(meta.state().trimmed_streams(None, 0).unwrap(), []);
    let costs = meta.apply_costs();
    costs
        .commands
        .get("DropTrimmedSegments")
        .map_or(0, |cost| cost.entries)
}
