//! `millrace storage check`: qualifies a store without a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use millrace_server_base::env::Env;
use millrace_server_stores::redacted;
use millrace_wal::{CreateOutcome, Payload, Proof, ReadRange, StoreError, ZoneStore, preflight};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admin::backup::console::{Console, until_interrupted};
use crate::admin::table::table;

const ROUNDS: usize = 20;
const RACERS: u8 = 8;
const SMALL_BYTES: usize = 4 << 10;
/// Enough for a multipart upload.
const LARGE_BYTES: usize = 17 << 20;

struct Check {
    store: Arc<dyn ZoneStore>,
    console: Console,
    nonce: u128,
    keys: Vec<String>,
    passed: Vec<&'static str>,
    latencies: Latencies,
    /// The temporary errors of concurrent creates.
    undecided: Vec<StoreError>,
}

#[derive(Default)]
struct Latencies(BTreeMap<&'static str, Vec<Duration>>);

/// Returns whether the store is fit.
pub async fn run(url: &str, as_json: bool, env: &Env) -> anyhow::Result<bool> {
    let parsed = url::Url::parse(url).context("expected a URL such as file:///DIR or s3://BUCKET/PREFIX")?;
    // Opening would create it, perhaps on another file system than the one that is meant.
    if let Some(path) = parsed.to_file_path().ok().filter(|_| parsed.scheme() == "file") {
        ensure!(
            path.is_dir(),
            "{} is not a directory; create or mount it first",
            path.display()
        );
    }
    let mut check = Check {
        store: env.stores.open(url).with_context(|| redacted(url))?,
        console: Console::new(as_json),
        nonce: env.random_u128(),
        keys: Vec::new(),
        passed: Vec::new(),
        latencies: Latencies::default(),
        undecided: Vec::new(),
    };
    let error = until_interrupted(check.all(), "the check is incomplete")
        .await
        .err()
        .map(|error| format!("{error:#}"));
    let deletes = try_join_all(
        check
            .keys
            .iter()
            .map(|key| check.store.retrying().delete(key, Proof::Temporary)),
    );
    let deleted = until_interrupted(async { Ok(deletes.await?) }, "delete them by hand").await;
    let mut warnings = Vec::from_iter(deleted.err().map(|error| {
        format!("failed to delete the objects under probe/; without deletes a store only grows: {error}")
    }));
    if let Some(first) = check.undecided.first() {
        warnings.push(format!(
            "{} of the concurrent creates got a temporary error, so a race may have gone unnoticed. This is normal \
             for a store that limits the writes to one key. The first error: {first}",
            check.undecided.len()
        ));
    }
    if millrace_wal::zone::is_exclusive(url) {
        warnings
            .push("with exclusive=true, the store's conditional writes are neither used nor tested".into());
    }

    let mut text: String = check
        .passed
        .iter()
        .map(|name| format!("passed: {name}\n"))
        .collect();
    let (latencies, rows) = check.latencies.summary();
    if !rows.is_empty() {
        text += &table(&["REQUEST", "COUNT", "MEDIAN", "MAX"], &rows, &[1, 2, 3]);
    }
    text.extend(warnings.iter().map(|warning| format!("warning: {warning}\n")));
    text += &error
        .as_ref()
        .map_or("all checks passed\n".into(), |error| format!("FAILED: {error}\n"));
    let object = json!({
        "store": redacted(url), "passed": check.passed, "error": error, "warnings": warnings, "latency": latencies,
    });
    check.console.print(&object, &text)?;
    Ok(error.is_none())
}

impl Check {
    async fn all(&mut self) -> anyhow::Result<()> {
        preflight(self.store.retrying(), self.nonce).await?;
        self.passed.push("startup check");
        for round in 1..=ROUNDS {
            self.console.progress(&format!("round {round} of {ROUNDS}"));
            self.race().await?;
            self.round_trip(SMALL_BYTES, "write 4 KiB", "read 4 KiB").await?;
        }
        self.passed.push("concurrent creates");
        self.round_trip(LARGE_BYTES, "write 17 MiB", "read 17 MiB")
            .await?;
        self.passed.push("large upload");
        self.list().await?;
        self.passed.push("listings");
        Ok(())
    }

    fn new_key(&mut self) -> String {
        let key = format!("probe/{:032x}-{:03}", self.nonce, self.keys.len());
        self.keys.push(key.clone());
        key
    }

    /// No racer wins if the winner's answer is lost. Racers do not retry: they would no longer be concurrent, and some
    /// stores take only one write a second to a key.
    async fn race(&mut self) -> anyhow::Result<()> {
        let key = self.new_key();
        let store = self.store.retrying();
        let payloads: Vec<Payload> = (0..RACERS)
            .map(|racer| Bytes::from(vec![racer; SMALL_BYTES]).into())
            .collect();
        let outcomes = join_all(
            payloads
                .iter()
                .map(|payload| self.store.once().create(&key, payload)),
        )
        .await;
        let stored = store.get(&key, ReadRange::Full).await?;
        for (payload, outcome) in payloads.iter().zip(outcomes) {
            match outcome {
                Err(error @ StoreError::Retry(_)) => self.undecided.push(error),
                outcome => ensure!(
                    outcome? == CreateOutcome::Exists || stored == Some(payload.to_bytes()),
                    "the store accepted several concurrent creates of one key, so a failover could lose acknowledged records"
                ),
            }
        }
        if stored.is_none() {
            // All were refused, but a writer that retries must get through.
            store.create(&key, &payloads[0]).await?;
        }
        Ok(())
    }

    async fn round_trip(
        &mut self,
        len: usize,
        write: &'static str,
        read: &'static str,
    ) -> anyhow::Result<()> {
        let key = self.new_key();
        let store = self.store.retrying().sized(len as u64);
        // The period is prime, so that parts in a wrong order differ.
        let bytes = Bytes::from(Vec::from_iter(0..251u8).repeat(len.div_ceil(251))).slice(..len);
        self.latencies
            .time(write, store.upload(&key, &bytes.clone().into()))
            .await?;
        let found = self
            .latencies
            .time(read, store.get(&key, ReadRange::Full))
            .await?;
        ensure!(
            found == Some(bytes),
            "an object of {len} bytes did not read back as it was written"
        );
        Ok(())
    }

    async fn list(&mut self) -> anyhow::Result<()> {
        for (after, limit) in [(0, self.keys.len() - 1), (ROUNDS, 5)] {
            let listed = self
                .store
                .retrying()
                .list("probe/", Some(&self.keys[after]), limit);
            ensure!(
                self.latencies.time("list", listed).await? == self.keys[after + 1..][..limit],
                "a listing lacks objects that exist; if the URL has list_ordered=true, remove that"
            );
        }
        Ok(())
    }
}

impl Latencies {
    async fn time<T>(
        &mut self,
        name: &'static str,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        let answer = request.await.context(name)?;
        self.0.entry(name).or_default().push(began.elapsed());
        Ok(answer)
    }

    /// As JSON, and as the rows of a table.
    fn summary(self) -> (Vec<Value>, Vec<Vec<String>>) {
        let summary = |(name, mut times): (&str, Vec<Duration>)| {
            times.sort_unstable();
            let count = times.len();
            let [median, max] = [count / 2, count - 1].map(|at| times[at].as_micros() as f64 / 1000.0);
            let row = vec![
                name.to_owned(),
                count.to_string(),
                format!("{median:.1} ms"),
                format!("{max:.1} ms"),
            ];
            (
                json!({"request": name, "count": count, "median_ms": median, "max_ms": max}),
                row,
            )
        };
        self.0.into_iter().map(summary).unzip()
    }
}
