//! Speculative moves that are held up between the cut and the decision.

use std::time::Duration;

use bytesize::ByteSize;
use futures::future::{join, join3};
use millrace_api::id::{ChannelId, StreamId};
use millrace_api::name::StreamName;
use millrace_server_channel::message::Refusal;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::speculation::departures::CUT_MAX;
use millrace_server_node::config::Settings;
use millrace_wal::fault::{Fault, Gate, Op, Rule};
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, Submit, Target, batch, eventually, internal, stream};

/// A stream with one unflushed record on node `a`, and a channel of node `b`, which does not lead. Clients use the third node.
struct Stage {
    cell: Cell,
    name: StreamName,
    id: StreamId,
    from: ChannelId,
    to: ChannelId,
    a: usize,
    b: usize,
    through: usize,
}

impl Stage {
    async fn new() -> Self {
        let cell = Cell::start_with(|settings| Settings {
            flush_interval: Some(Duration::from_secs(3600)),
            flush_bytes: Some(ByteSize::mib(64)),
            ..settings
        })
        .await;
        let name = stream("staged");
        cell.create(0, &name).await;
        cell.append(0, &name, "first").await.unwrap();
        for node in 0..3 {
            cell.meta(node).linearize().await.unwrap();
        }
        let a = cell.owner(0, &name).expect("it is in use");
        let (mut b, mut through) = ((a + 1) % 3, (a + 2) % 3);
        if cell.meta(b).leadership().borrow().leads {
            (b, through) = (through, b);
        }
        let record = cell.record(0, &name);
        let to = cell.running(b).channels.owned_epochs()[0].0;
        Self {
            cell,
            name,
            id: record.id,
            from: record.open.unwrap().channel,
            to,
            a,
            b,
            through,
        }
    }

    fn channels(&self) -> Channels {
        self.cell.running(self.a).channels.clone()
    }

    /// The outcome of a move. It borrows nothing, so that a node can stop meanwhile.
    fn order(&self) -> impl Future<Output = Result<(), Refusal>> + use<> {
        let (channels, id, from, to) = (self.channels(), self.id, self.from, self.to);
        async move { channels.move_stream(id, from, to).await.map(drop) }
    }

    /// Holds up the old owner's last flush, and with it the decision.
    fn stall_segments(&self) -> Gate {
        let rule = Rule::new(Fault::None).op(Op::Upload);
        let rule = rule.key(|key| key.starts_with("segments/"));
        self.cell.faults(self.a).stall(rule, false)
    }

    /// Holds up the node's chunks. The gate shows when there is one.
    fn stall_chunks(&self, node: usize) -> Gate {
        let rule = Rule::new(Fault::None).op(Op::Create);
        let rule = rule.key(|key| key.starts_with("wal/"));
        self.cell.faults(node).stall(rule, false)
    }
}

async fn reached(gate: &Gate) {
    timeout(PATIENCE, gate.reached(1))
        .await
        .expect("a call reaches the gate");
}

/// Lets the first call pass, and all later ones.
async fn pass(gate: &Gate) {
    reached(gate).await;
    gate.open();
}

#[tokio::test(start_paused = true)]
async fn a_session_writes_on_the_new_owner_while_the_old_one_owes_an_acknowledgement() {
    let stage = Stage::new().await;
    let Stage { cell, name, .. } = &stage;
    let node = cell.node(stage.through);
    let session = node.append_session(internal(), &cell.basin, name);
    let session = session.await.unwrap();
    let (old_chunks, new_chunks) = (stage.stall_chunks(stage.a), stage.stall_chunks(stage.b));
    let segments = stage.stall_segments();
    let before = session.submit(batch("before")).await.unwrap();
    reached(&old_chunks).await;
    let after = async {
        pass(&segments).await;
        let after = session.submit(batch("after")).await.unwrap();
        pass(&new_chunks).await;
        old_chunks.open();
        after
    };
    let all = join3(stage.order(), before.wait(), after);
    // On a slow machine the move may be withdrawn, which the session must not notice either.
    let (_moved, before, after) = timeout(PATIENCE, all).await.unwrap();
    let acks = [before.unwrap(), after.wait().await.unwrap()];
    assert_eq!(acks.map(|ack| ack.start.seq_num), [1, 2]);
    assert_eq!(cell.bodies(stage.a, name).await, ["first", "before", "after"]);
    drop(session);
    stage.cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn appends_that_a_withdrawn_move_has_written_are_stored_once() {
    let mut stage = Stage::new().await;
    let Stage { cell, name, .. } = &stage;
    let (segments, new_chunks) = (stage.stall_segments(), stage.stall_chunks(stage.b));
    let append = async {
        reached(&segments).await;
        join(cell.append(stage.through, name, "second"), pass(&new_chunks)).await
    };
    let (moved, (ack, ())) = join(stage.order(), append).await;
    assert!(matches!(moved, Err(Refusal::Invalid(_))), "{moved:?}");
    assert_eq!(ack.unwrap().start.seq_num, 1);

    // The void frame is still in the log when the stream does come, and when that log is replayed.
    segments.open();
    eventually("the stream moves", async || stage.order().await).await;
    cell.append(stage.through, name, "third").await.unwrap();
    stage.cell.stop(stage.b).await;
    let bodies = stage.cell.bodies(stage.through, &stage.name).await;
    assert_eq!(bodies, ["first", "second", "third"]);
    stage.cell.stop_all().await;
}

/// A new owner that stops withdraws the offer itself, and an old one that stops makes it void.
#[tokio::test(start_paused = true)]
async fn an_append_survives_the_stop_of_either_owner_before_the_decision() {
    for old_one_stops in [false, true] {
        let mut stage = Stage::new().await;
        let (segments, new_chunks) = (stage.stall_segments(), stage.stall_chunks(stage.b));
        let moved = tokio::spawn(stage.order());
        reached(&segments).await;
        let node = stage.cell.node(stage.through).clone();
        let (basin, name) = (stage.cell.basin.clone(), stage.name.clone());
        let append =
            tokio::spawn(async move { node.append(internal(), &basin, &name, batch("second")).await });
        pass(&new_chunks).await;
        stage
            .cell
            .stop(if old_one_stops { stage.a } else { stage.b })
            .await;
        let ack = timeout(PATIENCE, append).await.unwrap().unwrap();
        assert_eq!(ack.unwrap().start.seq_num, 1);
        assert!(moved.await.unwrap().is_err());
        segments.open();
        let bodies = stage.cell.bodies(stage.through, &stage.name).await;
        assert_eq!(bodies, ["first", "second"]);
        stage.cell.stop_all().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_between_the_cut_and_the_decision_ends_the_move() {
    let stage = Stage::new().await;
    let Stage { cell, name, .. } = &stage;
    let (segments, new_chunks) = (stage.stall_segments(), stage.stall_chunks(stage.b));
    let delete = async {
        pass(&new_chunks).await;
        cell.node(stage.through)
            .delete_stream(internal(), &cell.basin, name)
            .await
    };
    let append = async {
        reached(&segments).await;
        cell.append(stage.through, name, "second").await
    };
    let (moved, deleted, appended) = join3(stage.order(), delete, append).await;
    assert!(moved.is_err() && deleted.is_ok(), "{moved:?}, {deleted:?}");
    if let Err(error) = appended {
        assert!(!error.may_have_happened(), "{error}");
    }
    segments.open();
    cell.create_again(stage.through, name).await;
    let ack = cell.append(stage.through, name, "anew").await;
    assert_eq!(ack.unwrap().start.seq_num, 0);
    stage.cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_that_does_not_see_the_offer_gets_no_cut() {
    let stage = Stage::new().await;
    let Stage { cell, name, .. } = &stage;
    cell.leave_behind(stage.b);
    let offered = async {
        let state = cell.meta(stage.a).state();
        eventually("the offer stands", async || {
            state.standing_offer(stage.id).unwrap().is_some()
        })
        .await;
        cell.append(stage.through, name, "second").await
    };
    let (moved, ack) = join(stage.order(), offered).await;
    assert!(matches!(moved, Err(Refusal::Invalid(_))), "{moved:?}");
    assert_eq!(ack.unwrap().start.seq_num, 1);
    assert_eq!(
        cell.counted("millrace_own_flushes_total").await,
        0,
        "nothing was cut"
    );

    cell.wire.heal();
    eventually("the stream moves", async || stage.order().await).await;
    assert_eq!(cell.bodies(stage.b, name).await, ["first", "second"]);
    stage.cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_that_does_not_see_the_decision_holds_its_answers_until_it_does() {
    let stage = Stage::new().await;
    let Stage { cell, name, .. } = &stage;
    let (segments, new_chunks) = (stage.stall_segments(), stage.stall_chunks(stage.b));
    let old_owner = stage.channels().local(stage.from).expect("node a has it");
    let mut append = Box::pin(async {
        reached(&segments).await;
        cell.append(stage.through, name, "second").await
    });
    let decided = async {
        let lag = async {
            pass(&new_chunks).await;
            cell.leave_behind(stage.b);
            segments.open();
        };
        let (moved, ()) = join(old_owner.hand_over(stage.id, stage.to), lag).await;
        moved.expect("the other two decide");
        // Until after the new owner has proposed to withdraw the offer.
        sleep(CUT_MAX + Duration::from_secs(1)).await;
    };
    tokio::select! {
        early = &mut append => panic!("answered before the decision was known: {early:?}"),
        () = decided => {}
    }
    cell.wire.heal();
    assert_eq!(append.await.unwrap().start.seq_num, 1);
    assert_eq!(cell.bodies(stage.a, name).await, ["first", "second"]);
    stage.cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn backups_have_the_records_of_both_sides_of_a_cut() {
    let (stage, target) = (Stage::new().await, Target::new());
    let Stage { cell, name, .. } = &stage;
    let backups = &cell.running(stage.through).backups;
    let (segments, new_chunks) = (stage.stall_segments(), stage.stall_chunks(stage.b));
    let append = async {
        reached(&segments).await;
        cell.append(stage.through, name, "second").await
    };
    let back_up = async {
        pass(&new_chunks).await;
        let mut running = backups.start(&target.url).unwrap();
        eventually("the backup waits for a flush", async || {
            running.progress.borrow().streams_unflushed > 0
        })
        .await;
        segments.open();
        running.finish().await.unwrap()
    };
    // On a slow machine the move may be withdrawn, which the backups must not notice either.
    let (_moved, ack, during) = join3(stage.order(), append, back_up).await;
    assert_eq!(ack.unwrap().start.seq_num, 1);
    let after = backups.create(&target.url).await.unwrap();

    let during = target.bodies(&during.manifest, &cell.basin, name).await;
    assert!(during == ["first"] || during == ["first", "second"], "{during:?}");
    let after = target.bodies(&after.manifest, &cell.basin, name).await;
    assert_eq!(after, ["first", "second"]);
    stage.cell.stop_all().await;
}
