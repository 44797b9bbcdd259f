//! Appends to one stream in the background, while a test injects faults.

use std::sync::Arc;
use std::time::Duration;

use millrace_testkit::wait::eventually;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Api;

/// Keeps a node that is down from being dialed in a tight loop.
const AFTER_FAILURE: Duration = Duration::from_millis(5);

/// Appends rising numbers, one at a time.
pub struct Writer {
    acked: Arc<Mutex<Acked>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// What a [`Writer`] had acknowledged.
#[derive(Clone)]
pub struct Acked {
    stream: String,
    /// Sequence numbers and bodies.
    records: Vec<(u64, u64)>,
}

impl Writer {
    /// Uses the nodes in turn.
    pub fn start(stream: &str, through: impl IntoIterator<Item = Api>) -> Self {
        let (stream, through) = (stream.to_owned(), Vec::from_iter(through));
        let acked = Arc::new(Mutex::new(Acked {
            stream: stream.clone(),
            records: Vec::new(),
        }));
        let (shared, (stop, mut stopped)) = (acked.clone(), oneshot::channel());
        let task = tokio::spawn(async move {
            let mut number = 0_u64;
            while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
                number += 1;
                let api = &through[number as usize % through.len()];
                match api.try_append(&stream, &number.to_string()).await {
                    Some(seq_num) => shared.lock().records.push((seq_num, number)),
                    None => sleep(AFTER_FAILURE).await,
                }
            }
        });
        Self { acked, stop, task }
    }

    /// Waits until `count` more records are acknowledged.
    pub async fn progress(&self, count: usize) {
        let acked = || self.acked.lock().records.len();
        let wanted = acked() + count;
        eventually("appends are acknowledged", async || acked() >= wanted).await;
    }

    pub async fn stop(self) -> Acked {
        drop(self.stop);
        self.task.await.expect("every response is valid");
        self.acked.lock().clone()
    }
}

impl Acked {
    /// The node has every acknowledged record in its place, and the writer's records once and in order. Records that are
    /// not numbers are from others.
    pub async fn assert_held_by(&self, api: &Api) {
        let bodies = api.bodies(&self.stream).await.unwrap();
        let numbers: Vec<u64> = bodies.iter().filter_map(|body| body.parse().ok()).collect();
        assert!(
            numbers.is_sorted_by(|a, b| a < b),
            "once and in order: {numbers:?}"
        );
        for (seq_num, number) in &self.records {
            let stored = bodies.get(*seq_num as usize);
            assert_eq!(stored, Some(&number.to_string()), "at {seq_num} through {api:?}");
        }
    }
}
