//! A node that sends heartbeats but cannot do its job gives up its channels, and delays nobody else's work meanwhile.

use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_metadata::command::DeleteStream;
use millrace_metadata::query::ChannelRecord;
use millrace_server_base::error::ServiceError;
use millrace_server_node::config::Settings;
use millrace_wal::fault::{Cut, Fault, Rule};
use tokio::time::{Instant, sleep};

use crate::cell::{Cell, eventually, internal, stream};

fn owns_channels(cell: &Cell, node: usize) -> bool {
    !cell.running(node).channels.owned_epochs().is_empty()
}

fn is_ready(cell: &Cell, node: usize) -> bool {
    !cell
        .node(node)
        .lifecycle()
        .conditions()
        .iter()
        .any(|it| it.unready)
}

/// Waits until the node says why it has no channels, while the metadata keep changing.
async fn gives_up(cell: &Cell, node: usize, condition: &str) {
    let mut number = 0;
    eventually(condition, async || {
        sleep(Duration::from_secs(1)).await;
        number += 1;
        let _ = cell
            .running((node + 1) % 3)
            .create(&stream(format!("more/{number}")))
            .await;
        let channels = cell.meta((node + 1) % 3).state().channels().unwrap();
        let is_elsewhere = |it: &ChannelRecord| it.owner.is_some_and(|owner| owner.node.0 != node as u64 + 1);
        cell.running(node).has_condition(condition) && channels.iter().all(is_elsewhere)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_node_gives_up_its_channels_and_gets_them_back_after_a_wait() {
    let cell = Cell::start().await;
    let names = cell.stream_per_owner().await;
    cell.cut_forward_port(2);
    gives_up(&cell, 2, "unreachable").await;
    assert!(!is_ready(&cell, 2));
    cell.append(0, &names[2], "second").await.unwrap();

    cell.wire.heal();
    eventually("it waits", async || {
        cell.running(2).has_condition("channels_withheld")
    })
    .await;
    assert!(is_ready(&cell, 2) && !owns_channels(&cell, 2));
    eventually("it has channels again", async || owns_channels(&cell, 2)).await;
    assert_eq!(cell.bodies(1, &names[2]).await, ["first", "second"]);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_all_unreachable_keep_their_channels_and_stay_ready() {
    let cell = Cell::start().await;
    let epochs = || [0, 1, 2].map(|node| cell.running(node).channels.owned_epochs());
    let before = epochs();
    (0..3).for_each(|node| cell.cut_forward_port(node));
    sleep(Duration::from_secs(40)).await;
    assert!((0..3).all(|node| cell.running(node).has_condition("unreachable") && is_ready(&cell, node)));
    assert_eq!(epochs(), before);
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_replica_stands_still_gives_up_its_channels_even_if_it_led() {
    // A former leader hears of no successor, so it expires.
    for (after_leader, condition) in [(1, "replica_stalled"), (0, "no_lease")] {
        let cell = Cell::start().await;
        let names = cell.stream_per_owner().await;
        let node = (cell.leader().await + after_leader) % 3;
        cell.leave_behind(node);
        gives_up(&cell, node, condition).await;
        assert!(!is_ready(&cell, node));
        cell.append((node + 1) % 3, &names[node], "second").await.unwrap();
        cell.wire.heal();
        cell.stop_all().await;
    }
}

/// Drains one follower while the replica of the other has just stalled. Nobody can have noticed the stall, because the
/// metadata have not changed since. Returns the leader and the stalled node.
async fn with_a_declined_channel() -> (Cell, usize, usize) {
    let cell = Cell::start_with(|settings| Settings {
        channels: Some(2),
        ..settings
    })
    .await;
    let leader = cell.leader().await;
    let (stalled, drained) = ((leader + 1) % 3, (leader + 2) % 3);
    let epochs = |node| cell.running(node).channels.owned_epochs();
    let (before, began) = (epochs(stalled), Instant::now());
    cell.leave_behind(stalled);
    cell.node(drained).lifecycle().set_cordoned(true);
    eventually("the leader serves the drained node's channels", async || {
        epochs(leader).len() >= 4
    })
    .await;
    assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
    assert_eq!(epochs(stalled), before);
    (cell, leader, stalled)
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_replica_has_just_stalled_keeps_its_channels_and_gets_no_more() {
    let (cell, leader, stalled) = with_a_declined_channel().await;
    let epochs = |node| cell.running(node).channels.owned_epochs();
    let before = (epochs(stalled), epochs(leader));
    sleep(Duration::from_secs(3)).await;
    // A replica that is only slow also catches up now and then.
    cell.wire.heal();
    sleep(Duration::from_secs(8)).await;
    assert_eq!((epochs(stalled), epochs(leader)), before);
    eventually("it gets its share", async || epochs(stalled).len() == 3).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_backs_off_takes_the_channels_of_an_unreachable_one() {
    let (cell, leader, stalled) = with_a_declined_channel().await;
    // The port must be down for ten seconds, which is also the length of the backoff.
    cell.cut_forward_port(leader);
    sleep(Duration::from_secs(6)).await;
    cell.wire.heal();
    cell.cut_forward_port(leader);
    let began = Instant::now();
    eventually("it serves every channel", async || {
        cell.running(stalled).channels.owned_epochs().len() == 6
    })
    .await;
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_flushes_fail_gives_up_its_channels() {
    let cell = Cell::start().await;
    let names = cell.stream_per_owner().await;
    let uploads = Rule::new(Fault::FailBefore);
    cell.faults(1)
        .add(uploads.key(|key| key.starts_with("segments/")));
    cell.append(0, &names[1], "second").await.unwrap();
    sleep(Duration::from_secs(50)).await;
    assert!(owns_channels(&cell, 1), "a short outage costs no takeover");
    gives_up(&cell, 1, "channels_withheld").await;
    eventually("another node has flushed", async || {
        cell.record(0, &names[1]).tail.seq_num == 2
    })
    .await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_write_to_the_store_gets_no_channel_until_it_can() {
    cannot_write(Cut::Refusing, true).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes"]
async fn a_node_without_channels_finds_out_in_a_takeover_that_it_cannot_write() {
    cannot_write(Cut::Refusing, false).await;
    cannot_write(Cut::Silent, false).await;
}

async fn cannot_write(cut: Cut, has_channels: bool) {
    let mut cell = Cell::start().await;
    let names = cell.stream_per_owner().await;
    if !has_channels {
        // It finds out in a takeover, when the other node's channels become free.
        cell.stop(1).await;
        cell.restart(1).await;
    }
    cell.faults(1).cut(cut);
    if !has_channels {
        cell.stop(2).await;
    }
    for name in &names {
        eventually("it is served", async || {
            cell.append(0, name, "second").await.is_ok()
        })
        .await;
    }
    sleep(Duration::from_secs(60)).await;
    let epochs = cell.running(0).channels.owned_epochs();
    for _ in 0..30 {
        for name in &names {
            cell.append(0, name, "more").await.unwrap();
        }
        assert_eq!(cell.running(0).channels.owned_epochs(), epochs);
        sleep(Duration::from_secs(5)).await;
    }
    assert!(cell.running(1).has_condition("store_refuses"));
    cell.faults(1).heal();
    eventually("it has channels again", async || owns_channels(&cell, 1)).await;
    cell.stop_all().await;
}

/// All nodes are unreachable, so no channel moves and no owner can be told of a deletion by another node.
#[tokio::test(start_paused = true)]
async fn owners_that_do_not_answer_delay_neither_requests_for_ever_nor_other_deletions() {
    let cell = Cell::start().await;
    let others: Vec<_> = (0..12)
        .map(|number| stream(format!("dormant/{number}")))
        .collect();
    let active: Vec<_> = (0..12).map(|number| stream(format!("active/{number}"))).collect();
    for name in others.iter().chain(&active) {
        cell.create(0, name).await;
    }
    let names = cell.stream_per_owner().await;
    for name in &active {
        cell.append(0, name, "first").await.unwrap();
    }
    (0..3).for_each(|node| cell.cut_forward_port(node));
    // Past the node's service, which would wait for the owners.
    for name in active.iter().chain(&others) {
        let delete = DeleteStream {
            basin: cell.basin.clone(),
            name: name.clone(),
            id: Some(cell.record(0, name).id),
            now_ms: 0,
        };
        cell.meta(0).propose(delete).await.unwrap();
    }
    let began = Instant::now();
    for name in &others {
        cell.create_again(0, name).await;
    }
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());

    let tail = cell.node(0).check_tail(internal(), &cell.basin, &names[1]).await;
    assert!(
        matches!(
            tail,
            Err(ServiceError::Code {
                code: ErrorCode::HotServer,
                ..
            })
        ),
        "{tail:?}"
    );
    assert!(began.elapsed() < Duration::from_secs(75), "{:?}", began.elapsed());
    cell.wire.heal();
    cell.stop_all().await;
}
