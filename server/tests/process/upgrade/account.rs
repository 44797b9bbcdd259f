//! An account of two standalone nodes that an earlier release has written.
//!
//! `account.tar.zst` has the data directories of the home `us` and the member `eu`, which were killed. Each has a basin
//! `kept-in-NAME` whose stream `s` holds `from NAME`, and the account has the token `kept-reader`.

use std::time::UNIX_EPOCH;

use millrace_api::name::AccessTokenId;
use millrace_metadata::version::VERSION_MAX;
use millrace_server_node::config::Settings;
use millrace_testkit::wait::eventually;
use millrace_testkit::{http_client, releases};
use serde_json::{Value, json};

use crate::upgrade::opened::Running;
use crate::upgrade::sent::Tap;
use crate::upgrade::then::Then;

const LOCATIONS: [(&str, u16); 2] = [("us", 19461), ("eu", 19462)];

async fn first_body(node: &Running, basin: &str) -> Value {
    let read = http_client::new().get(format!("{}/v1/streams/s/records?seq_num=0", node.url));
    let batch: Value = read
        .header("s2-basin", basin)
        .send()
        .await
        .unwrap()
        .json()
        .await
        .unwrap();
    batch["records"][0]["body"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_of_an_earlier_release_opens_whole_and_is_upgraded() {
    for release in releases::since(5) {
        assert_opens_and_is_upgraded(&release).await;
    }
}

async fn assert_opens_and_is_upgraded(release: &releases::Release) {
    let dir = tempfile::tempdir().unwrap();
    releases::unpack(&release.path("account.tar.zst"), dir.path());
    let written = dir
        .path()
        .join("us/meta/identity")
        .metadata()
        .unwrap()
        .modified()
        .unwrap();
    let an_hour_later = written.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 + 3_600_000;
    let world = Then::new(an_hour_later, Tap::default());
    let mut nodes = Vec::new();
    for (location, port) in LOCATIONS {
        let settings = Settings {
            data_dir: Some(dir.path().join(location)),
            location: Some(location.parse().unwrap()),
            http_addr: Some(([127, 0, 0, 1], port).into()),
            ..Settings::default()
        };
        nodes.push(Running::start(settings, &world).await);
    }
    // The home finalizes last.
    for node in nodes.iter().rev() {
        let token = AccessTokenId::new("kept-reader").unwrap();
        assert!(
            node.meta
                .state()
                .at_once(|state| state.access_token(&token))
                .unwrap()
                .is_some()
        );
        for (location, _) in LOCATIONS {
            let basin = format!("kept-in-{location}");
            eventually("the record is read", async || {
                first_body(node, &basin).await == json!(format!("from {location}"))
            })
            .await;
        }
        let version = eventually("the upgrade is finalized", async || node.meta.finalize().await).await;
        assert_eq!(version, VERSION_MAX);
    }
    for node in nodes {
        node.stop().await;
    }
}
