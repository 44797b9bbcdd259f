//! A node goes, and the others take over what it owned.

use std::time::Duration;

use futures::StreamExt;
use millrace_api::name::StreamName;
use millrace_metadata::version::{Release, VERSION_PREVIOUS};
use millrace_server_base::env::BoxedIo;
use millrace_server_node::config::Settings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::cell::{Cell, PATIENCE, Submit, batch, env, eventually, internal, stream};

/// With the default timeouts, at the newest version.
pub async fn default_cell() -> Cell {
    let cell = Cell::start_with(|settings| Settings {
        election_timeout: None,
        ..settings
    })
    .await;
    cell.finalize().await;
    cell
}

/// The time until the victim's stream takes an append and has a tail again, through another node.
async fn pause_of(cell: &Cell, victim: usize, is_killed: bool) -> Duration {
    let name = cell.stream_per_owner().await[victim].clone();
    // Its lease is fresh, which is the worst case.
    sleep(Duration::from_secs(1)).await;
    cell.running(victim).tail(&name).await;
    let began = Instant::now();
    if is_killed {
        cell.wire.refuse(victim);
    } else {
        cell.wire.isolate(victim);
    }
    let other = (victim + 1) % 3;
    let append = || timeout(Duration::from_millis(200), cell.append(other, &name, "after"));
    while !matches!(append().await, Ok(Ok(_))) {
        assert!(began.elapsed() < PATIENCE);
        sleep(Duration::from_millis(10)).await;
    }
    cell.running(other).tail(&name).await;
    let pause = began.elapsed();
    cell.wire.heal();
    pause
}

#[tokio::test(start_paused = true)]
async fn a_crash_pauses_a_stream_for_under_a_second_and_a_silence_for_under_three() {
    for (is_killed, range_ms) in [(true, 0..1000), (false, 1500..3000)] {
        for after_leader in [0, 1] {
            let cell = default_cell().await;
            let victim = (cell.leader().await + after_leader) % 3;
            let pause = pause_of(&cell, victim, is_killed).await;
            assert!(
                range_ms.contains(&pause.as_millis()),
                "{is_killed} {after_leader}: {pause:?}"
            );
            cell.stop_all().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_leader_does_not_delay_a_failover() {
    let cell = default_cell().await;
    let leader = cell.leader().await;
    let (victim, next) = ((leader + 1) % 3, (leader + 2) % 3);
    sleep(Duration::from_secs(1)).await;
    cell.wire.refuse(victim);
    cell.meta(leader)
        .transfer_leader(cell.meta(next).node())
        .await
        .unwrap();
    sleep(Duration::from_secs(1)).await;
    let (meta, victim) = (cell.meta(next), cell.meta(victim).node());
    assert!(meta.state().node(victim).unwrap().unwrap().expired);
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_count_as_answering_once_it_has_expired() {
    for is_killed in [true, false] {
        let cell = default_cell().await;
        let leader = cell.leader().await;
        let victim = (leader + 1) % 3;
        if is_killed {
            cell.wire.refuse(victim);
        } else {
            cell.wire.isolate(victim);
        }
        let (meta, victim) = (cell.meta(leader), cell.meta(victim).node());
        while !meta.state().node(victim).unwrap().unwrap().expired {
            sleep(Duration::from_millis(10)).await;
        }
        assert!(!meta.answers(victim));
        cell.wire.heal();
        cell.stop_all().await;
    }
}

/// Follows the stream with server-sent events, from its tail.
async fn follow(cell: &Cell, node: usize, name: &StreamName) -> BoxedIo {
    let (addr, path) = (cell.http(node), name.replace('/', "%2F"));
    let request = format!(
        "GET /v1/streams/{path}/records?seq_num=0 HTTP/1.1\r\nhost: {addr}\r\ns2-basin: {}\r\n\
         accept: text/event-stream\r\n\r\n",
        cell.basin
    );
    let mut events = env().network.connect(&addr.to_string()).await.unwrap();
    events.write_all(request.as_bytes()).await.unwrap();
    read_until(&mut events, "event: ping").await;
    events
}

async fn read_until(events: &mut BoxedIo, text: &str) {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(text) {
        assert!(events.read_buf(&mut received).await.unwrap() > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_leaves_a_silent_owner() {
    let cell = default_cell().await;
    let victim = (cell.leader().await + 1) % 3;
    let (name, other) = (&cell.stream_per_owner().await[victim], (victim + 1) % 3);
    let mut events = follow(&cell, other, name).await;
    cell.wire.isolate(victim);
    sleep(Duration::from_secs(3)).await;
    cell.append(other, name, "after").await.unwrap();
    timeout(Duration::from_millis(100), read_until(&mut events, "after"))
        .await
        .unwrap();
    cell.wire.heal();
    drop(events);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_fresh_lease_followers_go_on_and_tails_wait() {
    let cell = default_cell().await;
    let owner = (cell.leader().await + 1) % 3;
    let name = &cell.stream_per_owner().await[owner];
    let mut events = follow(&cell, owner, name).await;
    cell.wire.isolate(owner);
    sleep(Duration::from_millis(500)).await;
    cell.append(owner, name, "after").await.unwrap();
    let soon = Duration::from_millis(100);
    timeout(soon, read_until(&mut events, "after")).await.unwrap();
    timeout(soon, cell.running(owner).tail(name)).await.unwrap_err();
    cell.wire.heal();
    drop(events);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_owner_of_the_previous_release_keeps_its_channels_for_its_whole_lease() {
    let mut cell = Cell::start_at_minimum_version().await;
    let victim = (cell.leader().await + 1) % 3;
    cell.stop(victim).await;
    let previous = Release {
        version_max: VERSION_PREVIOUS,
        ..Release::default()
    };
    cell.install(victim, previous);
    cell.restart(victim).await;
    eventually("it owns channels", async || {
        !cell.running(victim).channels.owned().is_empty()
    })
    .await;
    // Its lease is two seconds, of which a heartbeat's interval may have passed.
    assert!(pause_of(&cell, victim, true).await > Duration::from_millis(1600));
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_silence_of_under_one_and_a_half_seconds_causes_no_failover() {
    let cell = default_cell().await;
    let state = || {
        let nodes = cell.meta(0).state().nodes().unwrap().into_iter();
        (
            cell.meta(0).metrics().term,
            Vec::from_iter(nodes.map(|it| (it.incarnation, it.expired))),
        )
    };
    let before = state();
    for round in 0..12 {
        sleep(Duration::from_millis(2000 + 70 * round as u64)).await;
        cell.wire.isolate(round % 3);
        sleep(Duration::from_millis(1450)).await;
        cell.wire.heal();
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(state(), before);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_tail_check_after_a_quiet_moment_does_not_wait_for_the_next_regular_heartbeat() {
    let cell = default_cell().await;
    let owner = (cell.leader().await + 1) % 3;
    let name = &cell.stream_per_owner().await[owner];
    for _ in 0..5 {
        sleep(Duration::from_millis(530)).await;
        let began = Instant::now();
        cell.running(owner).tail(name).await;
        assert!(began.elapsed() < Duration::from_millis(20));
    }
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_stop_loses_nothing_and_sessions_go_on() {
    let mut cell = Cell::start().await;
    let names: Vec<_> = (0..6).map(|n| stream(format!("s/{n}"))).collect();
    for name in &names {
        cell.create(0, name).await;
        cell.append(0, name, "before").await.unwrap();
    }
    // Sessions through a node that stays, while each of the others stops and comes back.
    let frontend = cell.node(2).clone();
    let basin = cell.basin.clone();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let writers: Vec<_> = names
        .iter()
        .cloned()
        .map(|name| {
            let (frontend, basin, stopped) = (frontend.clone(), basin.clone(), stopped.clone());
            tokio::spawn(async move {
                let session = frontend.append_session(internal(), &basin, &name).await.unwrap();
                let mut sent = 0u64;
                while !*stopped.borrow() {
                    let mut acks = Vec::new();
                    for _ in 0..5 {
                        acks.push(session.submit(batch(&sent.to_string())).await.unwrap());
                        sent += 1;
                    }
                    for ack in acks {
                        ack.wait().await.expect("the session goes on");
                    }
                }
                sent
            })
        })
        .collect();
    for node in 0..2 {
        cell.stop(node).await;
        for name in &names {
            cell.append(2, name, "meanwhile").await.unwrap();
        }
        cell.restart(node).await;
    }
    stop.send_replace(true);
    let sent: Vec<u64> = futures::stream::iter(writers)
        .then(|writer| async {
            tokio::time::timeout(PATIENCE, writer)
                .await
                .expect("the writer ends")
                .unwrap()
        })
        .collect()
        .await;
    for (name, sent) in names.iter().zip(sent) {
        let all = cell.running(1).all_bodies(name).await;
        assert_eq!(all.len() as u64, cell.running(0).tail(name).await);
        let numbers: Vec<u64> = all.iter().filter_map(|body| body.parse().ok()).collect();
        assert!(
            numbers.iter().copied().eq(0..sent),
            "{name}: {} of {sent} inputs, in this order: {numbers:?}",
            numbers.len()
        );
        assert_eq!(all.len() as u64, sent + 3, "{name}");
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_append_that_is_on_its_way_to_a_stopping_voter_succeeds() {
    let mut cell = Cell::start().await;
    let names = cell.stream_per_owner().await;
    let through = cell.leader().await;
    let owner = (through + 1) % 3;
    let name = &names[owner];
    cell.append(through, name, "opens the link").await.unwrap();
    cell.cut_forward_port(owner);
    let stopping = cell.nodes[owner].take().unwrap();
    // The owner has released its channels by then.
    let heal = async {
        tokio::time::sleep(Duration::from_millis(400)).await;
        cell.wire.heal();
    };
    let (appended, (), ()) = tokio::join!(cell.append(through, name, "late"), stopping.stop(), heal);
    assert_eq!(appended.unwrap().start.seq_num, 2);
    cell.stop_all().await;
}
