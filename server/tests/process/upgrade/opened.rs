//! Nodes of this release on data of earlier ones: everything is shown as it was then.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use millrace_metadata::version::VERSION_MIN;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_node::config::{AuthMode, MetadataMode, NodeConfig, Settings};
use millrace_server_node::node::{Ended, Node};
use millrace_server_stores::express::ExpressZones;
use millrace_testkit::http_client;
use millrace_testkit::releases::{self, Release};
use serde_json::{Value, json};
use tempfile::TempDir;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::support::{millrace, run};
use crate::upgrade::durable::assert_finalizes;
use crate::upgrade::life::Life;
use crate::upgrade::restore::assert_restores;
use crate::upgrade::secrets;
use crate::upgrade::sent::Tap;
use crate::upgrade::shown::everything;
use crate::upgrade::then::Then;

/// Longer than all of it takes, and shorter than any record is kept.
const LATER: Duration = Duration::from_secs(3600);
/// What was being deleted still is.
pub const GRACE: Duration = Duration::from_secs(365 * 24 * 3600);

pub struct Running {
    pub url: String,
    pub meta: Meta,
    pub express: Option<ExpressZones>,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<Ended>,
}

impl Running {
    pub async fn start(settings: Settings, world: &Then) -> Self {
        Self::start_in(settings, world.env()).await
    }

    pub async fn start_in(settings: Settings, env: Env) -> Self {
        let settings = Settings {
            http_addr: settings.http_addr.or(Some(([127, 0, 0, 1], 0).into())),
            deletion_grace: Some(GRACE),
            ..settings
        };
        let config = NodeConfig::resolve(settings).expect("a valid configuration");
        let node = Node::start(config, env).await.expect("the node starts");
        let (url, meta) = (format!("http://{}", node.http_addr()), node.meta().clone());
        let express = node.express().cloned();
        let (stop, stopped) = oneshot::channel();
        let ended = tokio::spawn(node.run(async { drop(stopped.await) }));
        Self {
            url,
            meta,
            express,
            stop,
            ended,
        }
    }

    pub async fn stop(self) {
        drop((self.stop, self.meta, self.express));
        let ended = self.ended.await.expect("the node does not panic");
        assert!(matches!(ended, Ended::Stopped), "{ended:?}");
    }
}

/// What was noted down when the data were kept.
pub struct Kept {
    pub shown: Value,
    /// The basins and names of streams that were being deleted, and are not compared.
    ignored: Vec<(String, String)>,
}

impl Kept {
    pub fn read(file: &Path) -> Self {
        let text = std::fs::read(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        Self {
            shown: serde_json::from_slice(&text).expect("JSON"),
            ignored: Vec::new(),
        }
    }

    /// For a node that went on purging between the note and its kill.
    fn without_deleting_streams(mut self) -> Self {
        for (basin, shown) in self.shown.as_object_mut().expect("basins") {
            let streams = shown["streams"].as_object_mut().expect("streams");
            streams.retain(|name, stream| {
                let is_deleting = stream["tail"].is_array();
                self.ignored
                    .extend(is_deleting.then(|| (basin.clone(), name.clone())));
                !is_deleting
            });
        }
        self
    }

    fn basins(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.shown.as_object().expect("basins").iter()
    }

    /// A little after the last stream was created.
    pub fn world(&self, tap: Tap) -> Then {
        let streams = self
            .basins()
            .flat_map(|(_, basin)| basin["streams"].as_object().expect("streams").values());
        let created = streams.map(|stream| {
            let created = stream["created_at"].as_str().expect("a time");
            OffsetDateTime::parse(created, &Rfc3339).expect("a time")
        });
        let last = created.max().expect("a stream") + LATER;
        Then::new((last.unix_timestamp() as u64) * 1000, tap)
    }

    pub async fn assert_shown_by(&self, node: &str) {
        let mut now = everything(node).await;
        for (basin, name) in &self.ignored {
            now[basin]["streams"]
                .as_object_mut()
                .expect("streams")
                .remove(name);
        }
        assert_eq!(names(&now), names(&self.shown));
        assert_shows(&now, &self.stays(), "");
    }

    /// What was shown, without what has an end: a node that opens a basin that was being deleted goes on with that, one
    /// stream after the other.
    fn stays(&self) -> Value {
        let mut shown = self.shown.clone();
        let basins = shown.as_object_mut().expect("basins").values_mut();
        for basin in basins.filter(|basin| basin["state"] == "deleting") {
            let streams = basin["streams"].as_object_mut().expect("streams").values_mut();
            for stream in streams.filter(|stream| !stream["tail"].is_array()) {
                *stream = json!({});
            }
        }
        shown
    }
}

fn names(shown: &Value) -> BTreeSet<(&str, &str)> {
    let basins = shown.as_object().expect("basins").iter();
    let streams = basins.flat_map(|(basin, shown)| {
        let streams = shown["streams"].as_object().expect("streams").keys();
        streams.map(move |stream| (basin.as_str(), stream.as_str()))
    });
    streams.collect()
}

/// All that was shown then is shown now; there may be more.
fn assert_shows(now: &Value, then: &Value, at: &str) {
    match then {
        Value::Object(then) => {
            for (key, then) in then {
                assert_shows(&now[key], then, &format!("{at}/{key}"));
            }
        }
        then => assert_eq!(now, then, "{at}"),
    }
}

/// `millrace storage verify` finds nothing.
pub async fn verify(args: &[&str]) {
    run(millrace(&["storage", "verify"]).args(args)).await.assert_ok();
}

/// Starts a standalone node, compares what it shows, runs `besides`, stops it, and verifies its store.
pub async fn assert_opens(settings: Settings, kept: &Kept, besides: impl AsyncFnOnce(&Running)) {
    let data_dir = settings.data_dir.as_ref();
    let data_dir = data_dir.map(|dir| format!("--data-dir={}", dir.display()));
    let store = settings.store.as_ref().map(|url| format!("--store={url}"));
    let node = Running::start(settings, &kept.world(Tap::default())).await;
    kept.assert_shown_by(&node.url).await;
    besides(&node).await;
    node.stop().await;
    verify(&Vec::from_iter(data_dir.iter().chain(&store).map(String::as_str))).await;
}

/// For an unpacked archive with the data directory of a standalone node, and its store below that.
fn node_in(dir: &Path) -> Settings {
    Settings {
        data_dir: Some(dir.join("one")),
        ..Settings::default()
    }
}

/// Unpacks `NAME.tar.zst` of a release, and reads `NAME.json`.
pub fn unpack(release: &Release, name: &str) -> (TempDir, Kept) {
    let dir = tempfile::tempdir().unwrap();
    releases::unpack(&release.path(&format!("{name}.tar.zst")), dir.path());
    (dir, Kept::read(&release.path(&format!("{name}.json"))))
}

/// Checks the token and the encrypted streams of a release's data, and appends to it.
pub async fn assert_usable(node: &Running, release: &Release) {
    if release.version >= 3 {
        secrets::assert_present(node).await;
    }
    if release.version >= 4 {
        super::kept_durable::assert_present(&node.url, None).await;
    }
    if release.version >= 5 {
        super::kept_durable::assert_watch_works(&node.url, "runs/before").await;
    }
    if release.version >= 6 {
        super::kept_durable::assert_queue_continues(&node.url).await;
    }
    Life::append_to_kept([node.url.as_str()]).await;
    assert_eq!(
        node.meta.version().unwrap().0,
        release.version.max(VERSION_MIN.0),
        "it is not finalized"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_earlier_releases_open_whole() {
    for release in releases::all() {
        let (dir, kept) = unpack(&release, "node");
        let besides = async |node: &Running| {
            assert_usable(node, &release).await;
            assert_finalizes(node).await;
            if release.version >= 5 {
                super::kept_durable::assert_watch_works(&node.url, "runs/after").await;
            }
        };
        assert_opens(node_in(dir.path()), &kept, besides).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_with_the_metadata_of_earlier_releases_open_whole() {
    for release in releases::since(3) {
        let (dir, kept) = unpack(&release, "store");
        let settings = Settings {
            metadata: Some(MetadataMode::Store),
            store: Some(format!("file://{}", dir.path().join("store").display())),
            ..Settings::default()
        };
        let besides = async |node: &Running| {
            assert_usable(node, &release).await;
            assert_finalizes(node).await;
        };
        assert_opens(settings, &kept, besides).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_from_before_access_tokens_can_require_them_at_its_first_start() {
    let (dir, kept) = unpack(&releases::named("030deb2"), "node");
    let settings = Settings {
        auth: Some(AuthMode::Tokens),
        ..node_in(dir.path())
    };
    let node = Running::start(settings, &kept.world(Tap::default())).await;
    let answer = http_client::get(format!("{}/v1/basins", node.url)).await.unwrap();
    assert_eq!(answer.status(), 401);
    node.stop().await;
}

fn archives_below(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten();
    let found = entries.map(|entry| entry.unwrap().path()).flat_map(|path| {
        if path.is_dir() {
            archives_below(&path)
        } else {
            Vec::from_iter(
                Some(path).filter(|file| file.with_extension("").extension() == Some("tar".as_ref())),
            )
        }
    });
    found.collect()
}

/// Larger ones, which are not in the repository: `RELEASE.tar.xz` or `.tar.zst` with `RELEASE.json` beside it, at any
/// depth. A directory `backup` in the archive is restored too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs archives of nodes in MILLRACE_KEPT_NODES"]
async fn larger_nodes_of_earlier_releases_open_whole() {
    let dir = std::env::var_os("MILLRACE_KEPT_NODES").map(PathBuf::from);
    let dir = dir.expect("set MILLRACE_KEPT_NODES to the absolute path of a directory with archives");
    let mut archives = archives_below(&dir);
    // `account.rs` opens copies of these.
    archives.retain(|it| !it.to_string_lossy().ends_with("-account.tar.zst"));
    assert!(
        !archives.is_empty(),
        "no archives in {}: set MILLRACE_KEPT_NODES to a directory that has some",
        dir.display()
    );
    for archive in archives {
        let dir = tempfile::tempdir().unwrap();
        releases::unpack(&archive, dir.path());
        let kept = Kept::read(&archive.with_extension("").with_extension("json")).without_deleting_streams();
        let name = archive.with_extension("").with_extension("");
        let version = releases::named(name.file_name().unwrap().to_str().unwrap()).version;
        let durable = async |node: &Running| {
            if version >= 4 {
                let offset = std::fs::read_to_string(archive.with_extension("").with_extension("offset"));
                super::kept_durable::assert_present(&node.url, offset.ok()).await;
            }
            if version >= 5 {
                super::kept_durable::assert_watch_works(&node.url, "runs/new").await;
            }
            if version >= 6 {
                super::kept_durable::assert_queue_continues(&node.url).await;
            }
        };
        let besides = async |node: &Running| {
            durable(node).await;
            if version >= 2 {
                secrets::assert_present(node).await;
            }
        };
        assert_opens(node_in(dir.path()), &kept, besides).await;
        if dir.path().join("backup").exists() {
            assert_restores(dir.path(), &kept, durable).await;
        }
    }
}
