//! A rolling upgrade and rollback of a cluster that the previous release has left at version 1, while a stream moves.

use std::cell::Cell;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join;
use millrace_client::{AppendSessionOptions, BasinConfig, Batch, Client, ReadOptions, Stream, StreamConfig};
use millrace_jepsen::live::BASIN;
use millrace_jepsen::live::admin::Operator;
use millrace_jepsen::live::cluster::{Cluster, Plan};
use millrace_jepsen::live::moves::{keep_moving, move_one};
use millrace_jepsen::live::network::Network;
use millrace_jepsen::live::process::TIMEOUT;
use millrace_jepsen::live::programs::Release;
use millrace_jepsen::live::upgrade::{finalize, restart_as, version};
use millrace_metadata::version::{VERSION_MAX, VERSION_MIN};
use millrace_testkit::releases;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{sleep, timeout};

use crate::support::{Scratch, program};
use crate::upgrade::backup::program_of;

/// Moves that have to succeed after each step of the upgrade.
const MOVES: u64 = 3;
const WINDOW: u64 = 8;

/// Appends each record at the position that its body names, until `stop` is set. Returns their number.
async fn write(stream: &Stream, stop: &Cell<bool>) -> u64 {
    let session = stream.append_session(AppendSessionOptions::default()).unwrap();
    let mut next = 0;
    while !stop.get() {
        let mut tickets = Vec::new();
        for seq_num in next..next + WINDOW {
            let batch = Batch::new([seq_num.to_string()]).unwrap().match_seq_num(seq_num);
            tickets.push(session.submit(batch).await.unwrap());
            sleep(Duration::from_millis(2)).await;
        }
        for ticket in tickets {
            assert_eq!(ticket.await.expect("no append fails").start.seq_num, next);
            next += 1;
        }
    }
    session.close().await.unwrap();
    next
}

/// Moves the stream during `step`, and after it until [`MOVES`] more have succeeded.
async fn moving(operator: &Operator, rng: &mut SmallRng, step: impl Future<Output = ()>) {
    let mut during = 0;
    tokio::select! {
        () = keep_moving(operator, rng, &mut during) => {}
        () = step => {}
    }
    let mut moved = 0;
    let enough = async {
        while moved < MOVES {
            moved += u64::from(move_one(operator, rng).await.unwrap_or(false));
        }
    };
    timeout(TIMEOUT, enough).await.expect("the stream moves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs of earlier releases, which dev/scripts/release.sh builds"]
async fn a_session_does_not_notice_an_upgrade_from_version_1_or_its_rollback() {
    let scratch = Scratch::new("upgrade-moves").unwrap();
    let plan = Plan {
        program: program().into(),
        also: Some(program_of(&releases::previous().name).await),
        dir: scratch.path().join("cluster"),
        nodes: 3,
        election_timeout: Duration::from_secs(1),
        store: None,
        zones: None,
        clocks: false,
        channels: 1,
        further: vec!["--finalize-after=never".into()],
    };
    let cluster = Cluster::start(plan, Network::loopback("no link is cut"), TIMEOUT);
    let mut cluster = cluster.await.unwrap();
    let urls = [0, 1, 2].map(|node| format!("http://{}", cluster.http(node)));
    let client = Client::builder().endpoints(urls).request_timeout(TIMEOUT);
    let client = client.build().unwrap();
    let basin = client.basin(BASIN).unwrap();
    basin.create(BasinConfig::default()).await.unwrap();
    let stream = basin.stream("moving").unwrap();
    stream.create(StreamConfig::default()).await.unwrap();

    let (operator, stop) = (Operator::of(&cluster), Cell::new(false));
    let upgrade = async {
        let mut rng = SmallRng::seed_from_u64(1);
        assert_eq!(version(&cluster).await.unwrap(), 1);
        for release in [Release::Later, Release::Earlier, Release::Later] {
            for node in 0..3 {
                let restart = async { restart_as(&mut cluster, node, release).await.unwrap() };
                moving(&operator, &mut rng, restart).await;
                assert_eq!(version(&cluster).await.unwrap(), u64::from(VERSION_MIN.0));
            }
        }
        let raise = async { assert_eq!(finalize(&mut cluster).await.unwrap(), u64::from(VERSION_MAX.0)) };
        moving(&operator, &mut rng, raise).await;
        stop.set(true);
    };
    let (written, ()) = join(write(&stream, &stop), upgrade).await;

    assert_eq!(stream.check_tail().await.unwrap().seq_num, written);
    let mut session = stream.read_session(ReadOptions::from_seq_num(0).count(written as usize));
    let mut next = 0;
    while let Some(batch) = session.next().await {
        for record in batch.unwrap() {
            assert_eq!(record.seq_num, next);
            assert_eq!(record.body, next.to_string());
            next += 1;
        }
    }
    assert_eq!(next, written);
    cluster.kill_all().await;
}
