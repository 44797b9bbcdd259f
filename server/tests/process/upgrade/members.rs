//! Three nodes of this release on the directories of a cluster of an earlier one.

use std::time::Duration;

use futures::future::join_all;
use millrace_metadata::command::StateChecksum;
use millrace_metadata::version::{Feature, VERSION_MIN, VERSION_PREVIOUS, Version};
use millrace_raft::group::Meta;
use millrace_raft::store::sums::Sum;
use millrace_server_node::config::Settings;
use millrace_testkit::collector::Collector;
use millrace_testkit::releases::{self, Release};
use millrace_testkit::wait::eventually;

use crate::upgrade::backup::millrace;
use crate::upgrade::durable::assert_finalizes;
use crate::upgrade::keep::{CLUSTER, MEMBERS, member_settings};
use crate::upgrade::life::Life;
use crate::upgrade::opened::{Kept, Running, unpack, verify};
use crate::upgrade::sent::Tap;
use crate::upgrade::shown::everything;
use crate::upgrade::then::Then;

/// What nodes have said when they have done everything that they do for each other.
const SAID: [&str; 22] = [
    "millrace.raft.v1.AppendRequest.entries",
    "millrace.raft.v1.VoteRequest.vote",
    "millrace.raft.v1.ReadIndexResponse.index",
    "millrace.raft.v1.ProposeRequest.commands",
    "millrace.raft.v1.ProposeResponse.answers",
    "millrace.raft.v1.Command.register_node",
    "millrace.raft.v1.Command.create_stream",
    "millrace.raft.v1.Command.activate_stream",
    "millrace.raft.v1.Command.deactivate_streams",
    "millrace.raft.v1.Command.commit_flush",
    "millrace.raft.v1.Command.commit_merge",
    "millrace.raft.v1.Command.pack_chain",
    "millrace.raft.v1.Command.forget_objects",
    "millrace.peer.v1.HeartbeatRequest.channels",
    "millrace.peer.v1.Granted.wanted",
    "millrace.peer.v1.Append.writer",
    "millrace.peer.v1.Read.seq_num",
    "millrace.peer.v1.Position.seq_num",
    "millrace.zone.v1.CreateRequest.piece",
    "millrace.zone.v1.WriteRequest.delete",
    "millrace.cache.v1.PagesRequest.object",
    "s2.v1.AppendInput.records",
];

struct Members {
    _dir: tempfile::TempDir,
    kept: Kept,
    tap: Tap,
    world: Then,
    running: Vec<Running>,
    /// What is traced is told between nodes, too.
    _collector: Collector,
}

impl Members {
    async fn open(release: &Release, archive: &str, tap: Tap) -> Self {
        let (dir, kept) = unpack(release, archive);
        let world = kept.world(tap.clone());
        let collector = Collector::start();
        let member = |number| Settings {
            // They share their caches.
            zone: Some("one".into()),
            flush_interval: Some(Duration::from_millis(150)),
            housekeeping_interval: Some(Duration::from_millis(300)),
            reader_grace: Some(Duration::from_millis(300)),
            idle_timeout: Some(Duration::from_secs(1)),
            chain_rows: Some(4),
            otlp: Some(collector.url()),
            trace_ratio: Some(1.0),
            ..member_settings(dir.path(), number)
        };
        let starts = (1..=MEMBERS.len()).map(|number| Running::start(member(number), &world));
        Self {
            running: join_all(starts).await,
            _dir: dir,
            kept,
            tap,
            world,
            _collector: collector,
        }
    }

    fn urls(&self) -> impl Iterator<Item = &str> {
        self.running.iter().map(|node| node.url.as_str())
    }

    /// Options that make a command reach the first node.
    fn reach(&self) -> [String; 3] {
        let node = self.world.moved(MEMBERS[0]).expect("the first node listens");
        [
            format!("--cluster={CLUSTER}"),
            "--cluster-plain".to_owned(),
            format!("--node={node}"),
        ]
    }

    async fn assert_whole_and_append(&self) {
        join_all(self.urls().map(|node| self.kept.assert_shown_by(node))).await;
        verify(&self.reach().each_ref().map(String::as_str)).await;
        Life::append_to_kept(self.urls()).await;
        // What is trimmed and deleted goes one after the other.
        let shown = eventually("all nodes show the same", async || {
            let shown = join_all(self.urls().map(everything)).await;
            let agree = shown.iter().all(|of_one| *of_one == shown[0]);
            if agree { Ok(shown) } else { Err(shown) }
        });
        assert_ne!(shown.await[0], self.kept.shown, "there is more than before");
    }

    async fn back_up(&self) {
        let (dir, reach) = (tempfile::tempdir().unwrap(), self.reach());
        let target = format!("file://{}", dir.path().display());
        let reach = reach.each_ref().map(String::as_str);
        millrace(&[&["backup", "create", "--to", &target][..], &reach[..]].concat()).await;
        let checked = millrace(&["backup", "verify", "--from", &target]).await;
        assert!(checked["objects"].as_u64() > Some(0), "{checked}");
    }

    /// Works until the nodes have sent every message in [`SAID`].
    async fn send_every_message(&self, version: Version) {
        let trim = if version.has(Feature::BatchedTrims) {
            "millrace.raft.v1.Command.drop_trimmed_segments"
        } else {
            "millrace.raft.v1.Command.drop_segments"
        };
        let life = Life::new(self.urls(), "afterwards");
        life.begin().await.expect("a life as before");
        eventually("every message was sent", async || {
            let pause = Duration::from_millis(200);
            life.go_on(2, pause).await.expect("appends go on");
            life.trim_all().await.expect("a trim");
            everything(&self.running[0].url).await;
            let unsaid: Vec<_> = SAID
                .into_iter()
                .chain([trim])
                .filter(|said| !self.tap.has_heard(said))
                .collect();
            if unsaid.is_empty() { Ok(()) } else { Err(unsaid) }
        })
        .await;
    }

    async fn assert_replicas_agree(&self) {
        let metas = || self.running.iter().map(|node| &node.meta);
        let compared = eventually("the leader has a checksum", async || {
            let compared = join_all(metas().map(Meta::compare_snapshots)).await;
            compared.into_iter().find_map(Result::ok)
        });
        let StateChecksum { index, checksum } = compared.await;
        let agrees = |(at, sum)| at == index && matches!(sum, Sum::Done(own) if own == checksum);
        eventually("every replica has the same", async || {
            metas().all(|meta| meta.state_sums().into_iter().any(agrees))
        })
        .await;
    }

    /// Returns what the nodes sent, up to their end.
    async fn stop(self) -> Tap {
        join_all(self.running.into_iter().map(Running::stop)).await;
        self.tap
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_of_earlier_releases_open_whole() {
    for release in releases::all()
        .iter()
        .filter(|it| it.version < VERSION_PREVIOUS.0)
    {
        eprintln!("release {}", release.name);
        let members = Members::open(release, "cluster", Tap::default()).await;
        members.assert_whole_and_append().await;
        members.back_up().await;
        members.stop().await;
    }
}

/// `first-version` was written like `cluster`, but with `finalize-after = "never"`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_of_the_previous_release_open_whole_and_send_only_known_fields() {
    let release = releases::previous();
    for (archive, version) in [("cluster", VERSION_PREVIOUS), ("first-version", VERSION_MIN)] {
        let members = Members::open(&release, archive, Tap::of(&release)).await;
        members.assert_whole_and_append().await;
        members.back_up().await;
        members.send_every_message(version).await;
        assert_eq!(members.running[0].meta.version().unwrap(), version);
        members.stop().await.assert_known();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_an_earlier_release_goes_on_when_its_upgrade_is_finalised() {
    for release in &releases::all() {
        // What they send after finalizing is not for the earlier release.
        let members = Members::open(release, "cluster", Tap::default()).await;
        assert_finalizes(&members.running[1]).await;
        let life = Life::new(members.urls(), "flushed");
        life.go_on(3, Duration::ZERO).await.expect("appends go on");
        members.assert_replicas_agree().await;
        members.stop().await;
    }
}
