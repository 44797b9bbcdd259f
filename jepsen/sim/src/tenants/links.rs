//! Read links. One that any node made is valid on every node, for its stream alone, and only until it expires.

use std::collections::VecDeque;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::sleep;

use super::door::Answer;
use super::tokens::pick;
use super::{Door, ROOT};
use crate::findings::Findings;

/// The basin does not exist, so this is the status of a read whose link was accepted.
const ACCEPTED: u16 = 404;
/// Beyond any clock fault.
const LASTING: &str = r#"{"expires_at": "9000-01-01T00:00:00Z"}"#;
const BRIEF: &str = r#"{"expires_in_secs": 1}"#;
/// Rounds after which a brief link is tried.
const AGE: usize = 5;

struct Link {
    path: String,
    expires_at: String,
}

pub async fn run(doors: &[Door], mut rng: SmallRng, findings: &Findings, stop: watch::Receiver<bool>) {
    let mut brief = VecDeque::new();
    while !*stop.borrow() {
        sleep(Duration::from_millis(rng.random_range(300..900))).await;
        let (maker, reader) = (pick(doors, &mut rng), pick(doors, &mut rng));
        if let Some(link) = make(maker, LASTING).await {
            if read(reader, &link.path).await == Some(401) {
                findings.add("A1: a node refuses a valid read link".to_owned());
            }
            if read(reader, &link.path.replace("/linked/", "/other/")).await == Some(ACCEPTED) {
                findings.add("A3: a node accepts a read link for another stream".to_owned());
            }
        }
        brief.extend(make(maker, BRIEF).await);
        if brief.len() > AGE
            && let Some(link) = brief.pop_front()
            && has_expired(reader, &link).await
            && read(reader, &link.path).await == Some(ACCEPTED)
            && has_expired(reader, &link).await
        {
            findings.add("A2: a node accepts an expired read link".to_owned());
        }
    }
}

async fn ask(door: &Door, body: &str) -> Option<Answer> {
    let request = "POST /v1/streams/linked/read-links";
    door.ask_with(ROOT, request, "s2-basin: sim-nowhere\r\n", body)
        .await
        .ok()
}

async fn make(door: &Door, body: &str) -> Option<Link> {
    let answer = ask(door, body).await.filter(|answer| answer.status == 201)?;
    let field = |name: &str| {
        let value = answer.body.split('"').skip_while(|part| *part != name).nth(2);
        value.expect("the response has this field").to_owned()
    };
    Some(Link {
        path: field("path"),
        expires_at: field("expires_at"),
    })
}

/// By the node's own clock, which faults may have set: it refuses to make a link that expires in the past.
async fn has_expired(door: &Door, link: &Link) -> bool {
    let answer = ask(door, &format!(r#"{{"expires_at": "{}"}}"#, link.expires_at)).await;
    answer.is_some_and(|answer| answer.status == 422)
}

async fn read(door: &Door, path: &str) -> Option<u16> {
    Some(door.ask("none", &format!("GET {path}"), "").await.ok()?.status)
}
