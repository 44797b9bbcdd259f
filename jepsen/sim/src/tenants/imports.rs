//! Streams are imported one after the other, each request through any node, while another client tries to use them.

use std::time::Duration;

use millrace_api::json::{self, ConditionFailed, IMPORT_HEADER, StreamImport, TailResponse};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::sleep;

use super::door::Answer;
use super::{Door, ROOT};
use crate::findings::Findings;

const BASIN: &str = "sim-imported";
const PAUSE: Duration = Duration::from_millis(100);

/// The importer and the early client. Their functions return `None` when the run ends or something was found.
struct Clients<'a> {
    doors: &'a [Door],
    rng: SmallRng,
    findings: &'a Findings,
    stop: watch::Receiver<bool>,
}

pub async fn run(doors: &[Door], rng: SmallRng, findings: &Findings, stop: watch::Receiver<bool>) {
    let mut clients = Clients {
        doors,
        rng,
        findings,
        stop,
    };
    clients.run().await;
}

impl Clients<'_> {
    async fn run(&mut self) -> Option<()> {
        let basin = format!("PUT /v1/basins/{BASIN}");
        let config = r#"{"config": {"create_stream_on_append": true}}"#;
        self.expect(&basin, "", config, &[200, 201]).await?;
        let importing = r#"{"importing": true, "revision": 0}"#;
        self.expect(&format!("{basin}/import"), "", importing, &[200])
            .await?;
        for round in 0u64.. {
            self.import(&format!("/v1/streams/s{round}")).await?;
            sleep(Duration::from_millis(self.rng.random_range(500..1500))).await;
        }
        Some(())
    }

    async fn import(&mut self, stream: &str) -> Option<()> {
        self.come_early(stream).await?;
        let start: u64 = self.rng.random_range(0..1 << 62);
        let begin = format!(r#"{{"origin": "sim", "start": {}}}"#, position(start));
        let begun = self
            .expect(&format!("PUT {stream}/import"), "", &begin, &[200, 201])
            .await?;
        let id = json::parse::<StreamImport>(begun.body.as_bytes())
            .ok()?
            .import?
            .id;
        let header = format!("{IMPORT_HEADER}: {id}\r\n");

        let append = format!("POST {stream}/records");
        let tail = start + self.rng.random_range(1..6u64);
        for seq_num in start..tail {
            let answer = self
                .expect(&append, &header, &batch(seq_num), &[200, 412])
                .await?;
            // Only an earlier attempt can have taken the number.
            let is_copied = answer.status == 200 || next_of(&answer) == Some(seq_num + 1);
            self.require(is_copied, &append, &answer)?;
            self.come_early(stream).await?;
        }

        let end = format!("POST {stream}/import/end");
        let at = |seq_num| format!(r#"{{"tail": {}, "fencing_token": ""}}"#, position(seq_num));
        let refused = self.expect(&end, &header, &at(start), &[412]).await?;
        self.require(next_of(&refused) == Some(tail), &end, &refused)?;
        self.expect(&end, &header, &at(tail), &[200]).await?;
        self.expect(&append, &header, &batch(tail), &[422]).await?;

        let check = format!("GET {stream}/records/tail");
        let answer = self.expect(&check, "", "", &[200]).await?;
        let told = json::parse::<TailResponse>(answer.body.as_bytes());
        self.require(told.is_ok_and(|it| it.tail.seq_num == tail), &check, &answer)
    }

    /// A client that was pointed here before the end gets no final answer.
    async fn come_early(&mut self, stream: &str) -> Option<()> {
        let (request, body) = if self.rng.random_bool(0.5) {
            // Its condition never holds, so an attempt that is delayed beyond the end appends nothing.
            let body = r#"{"records": [{"timestamp": 5}], "match_seq_num": 18446744073709551615}"#;
            (format!("POST {stream}/records"), body)
        } else {
            (format!("GET {stream}/records/tail"), "")
        };
        match self.final_answer(&request, "", body).await {
            Some(answer) => self.require(false, &request, &answer),
            None => Some(()),
        }
    }

    /// Repeats a request until it has a final answer, which must have one of these statuses.
    async fn expect(&mut self, request: &str, headers: &str, body: &str, statuses: &[u16]) -> Option<Answer> {
        while !*self.stop.borrow() {
            if let Some(answer) = self.final_answer(request, headers, body).await {
                self.require(statuses.contains(&answer.status), request, &answer)?;
                return Some(answer);
            }
            sleep(PAUSE).await;
        }
        None
    }

    /// Asks one node once. A node may not know the root token yet, and then says nothing about the import.
    async fn final_answer(&mut self, request: &str, headers: &str, body: &str) -> Option<Answer> {
        let door = &self.doors[self.rng.random_range(0..self.doors.len())];
        let headers = format!("s2-basin: {BASIN}\r\n{headers}");
        let answer = door.ask_with(ROOT, request, &headers, body).await.ok()?;
        (answer.status < 500 && ![401, 408, 429].contains(&answer.status)).then_some(answer)
    }

    fn require(&self, holds: bool, request: &str, answer: &Answer) -> Option<()> {
        if !holds {
            let Answer { status, body } = answer;
            self.findings
                .add(format!("import: `{request}` got {status} {body}"));
        }
        holds.then_some(())
    }
}

fn position(seq_num: u64) -> String {
    format!(r#"{{"seq_num": {seq_num}, "timestamp": 5}}"#)
}

fn batch(seq_num: u64) -> String {
    format!(r#"{{"records": [{{"timestamp": 5}}], "match_seq_num": {seq_num}}}"#)
}

/// The tail that a 412 names.
fn next_of(answer: &Answer) -> Option<u64> {
    match json::parse(answer.body.as_bytes()) {
        Ok(ConditionFailed::SeqNumMismatch(next)) => Some(next),
        _ => None,
    }
}
