//! Acknowledged means durable: a short form of `millrace-jepsen crash`, which kills a standalone node under load.
//!
//! A kill cannot show a missing sync, since the page cache outlives the process. The stores' own tests cover that.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `MILLRACE_CRASH_ROUNDS` | kills | 3 |
//! | `MILLRACE_CRASH_STORE` | `local` or `s3` | `local` |
//! | `MILLRACE_CRASH_S3_URL` | with `s3`, the URL of any remote store | – |
//! | `MILLRACE_BIN` | the server to test | the one built with the tests |
//! | `MILLRACE_CRASH_SEED` | repeats a run's choices (not its timing) | 1 |

mod two;

use std::env::var;

use millrace_jepsen::live::cluster::Metadata;
use millrace_jepsen::live::standalone::Run;

use crate::support::{Scratch, program};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_kill_9() {
    let number = |name: &str, default| var(name).map_or(default, |text| text.parse().expect(name));
    let store = match var("MILLRACE_CRASH_STORE").as_deref() {
        Err(_) | Ok("local") => None,
        Ok("s3") => Some(var("MILLRACE_CRASH_S3_URL").expect("MILLRACE_CRASH_S3_URL")),
        Ok(other) => panic!("MILLRACE_CRASH_STORE is local or s3, not {other}"),
    };
    let scratch = Scratch::new("crash").unwrap();
    let run = Run {
        program: program().into(),
        dir: scratch.path().to_owned(),
        store,
        metadata: Metadata::Disk,
        kills: number("MILLRACE_CRASH_ROUNDS", 3_u64),
        suspensions: 0,
        overlaps: 0,
        jobs: 1,
        seed: number("MILLRACE_CRASH_SEED", 1),
    };
    let report = run.run(|round| println!("{round}")).await.unwrap();
    assert!(report.is_good() && report.says_something(), "{report}");
}
