//! A short form of `make bucket`, on a directory store.

use millrace_jepsen::live::cluster::Metadata;
use millrace_jepsen::live::standalone::Run;

use crate::live::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_on_its_store_alone_is_killed_and_superseded_while_suspended() {
    let dir = tempfile::tempdir().unwrap();
    let run = Run {
        program: program(),
        dir: dir.path().to_owned(),
        store: None,
        metadata: Metadata::Store,
        kills: 1,
        suspensions: 1,
        overlaps: 0,
        jobs: 2,
        seed: 5,
    };
    match run.run(|round| println!("{round}")).await {
        Ok(report) if report.is_good() => {
            assert_eq!(report.rounds.len(), 2, "{report}");
            assert!(report.says_something(), "{report}");
        }
        failed => panic!("files in {}: {failed:?}", dir.keep().display()),
    }
}
