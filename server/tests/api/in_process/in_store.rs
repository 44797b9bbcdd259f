//! A standalone node with its metadata in the store: restarts without a directory, takeovers, outages, and stores of the
//! other mode.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use millrace_raft::bucket::describe;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_node::config::{AuthMode, MetadataMode, Settings};
use millrace_server_node::node::Ended;
use millrace_wal::fault::{Cut, Fault, Faults, Op, Rule};
use millrace_wal::{MemoryStore, ReadRange, ZoneStore};
use tokio::time::timeout;

use crate::cell::{Running, batch_with, eventually, http_get, internal, settings, stream, with_store};
use crate::in_process::segments::hasty;

/// How long a request that must not be answered is watched.
const WATCHED: Duration = Duration::from_secs(1);

/// A store that outlives its nodes.
struct Bucket(Arc<MemoryStore>);

impl Bucket {
    fn new() -> Self {
        Self(Arc::new(MemoryStore::new()))
    }

    fn env(&self, faults: &Faults) -> Env {
        with_store(self.0.clone(), faults)
    }

    /// A process without a directory, and the faults of its own way to the store.
    async fn start(&self, change: impl FnOnce(&mut Settings)) -> (Running, Faults) {
        let faults = Faults::new(1);
        let node = Running::start_in(Path::new(""), self.env(&faults), |settings| {
            in_store(settings);
            change(settings);
        });
        (node.await, faults)
    }

    /// The error of a start that must not write to the store.
    async fn refusal(&self, dir: &Path, change: impl FnOnce(&mut Settings)) -> String {
        let faults = Faults::new(1);
        let writes = faults.stall(Rule::new(Fault::None).op(Op::Create), false);
        tokio::select! {
            why = Running::refusal(settings(dir, change), self.env(&faults)) => why,
            () = writes.reached(1) => panic!("the start writes to the store"),
        }
    }

    async fn keys(&self, prefix: &str) -> Vec<String> {
        self.0.list(prefix, None, usize::MAX).await.unwrap()
    }
}

fn on_disk(settings: &mut Settings) {
    // The URL is not used.
    settings.store = Some("s3://bucket".into());
    settings.linger = Some(Duration::from_millis(2));
}

fn in_store(settings: &mut Settings) {
    on_disk(settings);
    settings.metadata = Some(MetadataMode::Store);
    settings.data_dir = None;
}

/// The request waits, or is refused as unavailable.
async fn assert_unanswered<T>(what: &str, request: impl Future<Output = Result<T, ServiceError>>) {
    match timeout(WATCHED, request).await {
        Err(_) => {}
        Ok(Err(error)) => assert_eq!(error.kind(), "unavailable", "{what}: {error}"),
        Ok(Ok(_)) => panic!("{what} was answered"),
    }
}

#[tokio::test(start_paused = true)]
async fn flushed_and_unflushed_records_outlive_a_process_without_a_directory() {
    let (bucket, name) = (Bucket::new(), stream("kept"));
    let (node, _) = bucket.start(hasty).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"flushed"]).await.unwrap();
    eventually("a flush", async || node.flushed_records(&name) == 1).await;
    node.stop().await;
    let last = bucket.keys("meta/log/").await.pop().unwrap();
    let last = bucket.0.get(&last, ReadRange::Full).await.unwrap().unwrap();
    let kind = describe(&last).unwrap().kind;
    assert!(kind.contains("stop"), "the next start would wait: {kind}");

    let (node, _) = bucket.start(|_| {}).await;
    node.append(&name, &[b"unflushed"]).await.unwrap();
    node.stop().await;
    let (node, _) = bucket.start(|_| {}).await;
    let expected = [(0, b"flushed".to_vec()), (1, b"unflushed".to_vec())];
    assert_eq!(node.read_all(&name).await, expected);
    node.stop().await;
    assert_eq!(bucket.keys("claims/").await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_process_that_does_not_know_of_its_successor_answers_nothing_and_then_ends() {
    let bucket = Bucket::new();
    let (open, dormant, later) = (stream("open"), stream("dormant"), stream("later"));
    let (mut old, faults) = bucket.start(|_| {}).await;
    old.create(&open).await.unwrap();
    old.create(&dormant).await.unwrap();
    old.append(&open, &[b"old"]).await.unwrap();
    let mut follower = old.session(&open, None).await.unwrap();
    faults.add(Rule::new(Fault::FailBefore).key(|key| key.starts_with("meta/")));

    let (new, _) = bucket.start(|_| {}).await;
    new.create(&later).await.unwrap();
    for name in [&open, &dormant] {
        new.append(name, &[b"new"]).await.unwrap();
    }
    let (frontend, basin) = (&old.frontend, &old.basin);
    tokio::join!(
        assert_unanswered("a tail", frontend.check_tail(internal(), basin, &open)),
        assert_unanswered("a dormant tail", frontend.check_tail(internal(), basin, &dormant)),
        assert_unanswered("a missing stream", frontend.check_tail(internal(), basin, &later)),
        assert_unanswered("a read", old.session(&open, None)),
        assert_unanswered(
            "a failed condition",
            frontend.append(
                internal(),
                basin,
                &open,
                batch_with(|input| input.match_seq_num = Some(0))
            )
        ),
        assert_unanswered("a configuration", frontend.stream_config(basin, &open)),
        assert_unanswered("a listing", frontend.list_streams(basin, Default::default())),
    );

    faults.heal();
    let ended = old.ended().await;
    assert!(
        matches!(&ended, Ended::Failed(why) if why.starts_with("superseded")),
        "{ended:?}"
    );
    let error = loop {
        if let Err(error) = follower.next().await.expect("the session ends with an error") {
            break error;
        }
    };
    assert_eq!(error.kind(), "server_draining");
    assert_eq!(
        new.read_all(&open).await,
        [(0, b"old".to_vec()), (1, b"new".to_vec())]
    );
    new.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_superseded_process_acknowledges_no_append_even_if_the_chunks_around_its_slot_are_gone() {
    let (bucket, name) = (Bucket::new(), stream("shared"));
    let (mut old, faults) = bucket.start(|_| {}).await;
    old.create(&name).await.unwrap();
    old.append(&name, &[b"old"]).await.unwrap();
    let chunks = bucket.keys("wal/").await;
    faults.add(Rule::new(Fault::FailBefore).key(|key| key.starts_with("meta/")));

    let sweeps = |settings: &mut Settings| {
        hasty(settings);
        settings.sweep_interval = Some(Duration::from_secs(1));
    };
    let (new, _) = bucket.start(sweeps).await;
    new.append(&name, &[b"new"]).await.unwrap();
    eventually("the old chunks are deleted", async || {
        !bucket.keys("wal/").await.iter().any(|key| chunks.contains(key))
    })
    .await;
    old.append(&name, &[b"late"]).await.unwrap_err();
    faults.heal();
    assert!(matches!(old.ended().await, Ended::Failed(_)));
    assert_eq!(
        new.read_all(&name).await,
        [(0, b"old".to_vec()), (1, b"new".to_vec())]
    );
    new.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_an_outage_of_its_store_and_recovers() {
    let (bucket, name) = (Bucket::new(), stream("patient"));
    let (node, faults) = bucket.start(|_| {}).await;
    node.create(&name).await.unwrap();
    node.append(&name, &[b"before"]).await.unwrap();
    let lacks_lease = || node.has_condition("no_lease");
    faults.cut(Cut::Refusing);
    eventually("the lease ends", async || lacks_lease()).await;
    assert_unanswered("a tail", node.frontend.check_tail(internal(), &node.basin, &name)).await;
    faults.heal();
    eventually("the lease is renewed", async || !lacks_lease()).await;
    node.append(&name, &[b"after"]).await.unwrap();
    node.create(&stream("another")).await.unwrap();
    assert_eq!(node.tail(&name).await, 2);
    node.stop().await;
}

/// `/metrics` needs nothing but the token check.
#[tokio::test(start_paused = true)]
async fn without_the_lease_a_token_is_accepted_only_within_the_grace() {
    tokio::join!(
        assert_status_without_lease(Duration::from_secs(1), 503),
        assert_status_without_lease(Duration::from_secs(3600), 200),
    );
}

async fn assert_status_without_lease(grace: Duration, expected: u16) {
    let (faults, token) = (Faults::new(1), "x".repeat(32));
    let settings = settings(Path::new(""), |settings| {
        in_store(settings);
        settings.auth = Some(AuthMode::Tokens);
        settings.auth_metrics = Some(true);
        settings.auth_grace = Some(grace);
        settings.root_token = Some(token.clone());
    });
    let node = Running::launch(settings, Bucket::new().env(&faults))
        .await
        .unwrap();
    let status = async || http_get(node.http, "/metrics", Some(&token)).await.0;
    eventually("the token is accepted", async || status().await == 200).await;
    faults.cut(Cut::Refusing);
    eventually("the lease ends", async || !node.channels.may_answer()).await;
    eventually("the expected status", async || status().await == expected).await;
    faults.heal();
    eventually("the token is accepted again", async || status().await == 200).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_store_of_the_other_mode_is_refused_before_anything_is_written() {
    let (bucket, dir) = (Bucket::new(), tempfile::tempdir().unwrap());
    let (node, _) = bucket.start(|_| {}).await;
    let why = bucket.refusal(&dir.path().join("new"), on_disk).await;
    assert!(why.contains("--metadata store"), "{why}");
    node.create(&stream("undisturbed")).await.unwrap();
    node.stop().await;

    let (bucket, data) = (Bucket::new(), dir.path().join("disk"));
    let node = Running::start_in(&data, bucket.env(&Faults::new(1)), on_disk).await;
    node.stop().await;
    let why = bucket.refusal(&data, in_store).await;
    assert!(why.contains("--metadata disk"), "{why}");
}
