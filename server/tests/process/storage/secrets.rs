//! What becomes of access tokens, keys and encrypted records: they are in no file of a node but the one for the first
//! token, and in nothing that it says, be it a line of its log, a trace, a metric or an error.

use std::path::{Path, PathBuf};

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_testkit::collector::Collector;
use millrace_testkit::http_client;
use parking_lot::Mutex;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use super::{BASIN, flushed, hasty};
use crate::support::{Node, Scratch, Server, files};

const KEY: [u8; 32] = *b"a key that nobody else may know!";
const SECRET: &str = "what the record says";
const CLEAR: &str = "what a plain record says";
const MADE_UP: &str = "a-token-that-somebody-has-made-up";
/// The one file that is there to hold a token.
const ROOT_TOKEN: &str = "root-token";

/// A client, with all that it is told but records.
struct Client {
    url: String,
    token: String,
    told: Mutex<String>,
}

impl Client {
    fn new(node: &Node, server: &Server) -> Result<Self> {
        Ok(Self {
            url: server.url().to_owned(),
            token: std::fs::read_to_string(node.data_dir.join(ROOT_TOKEN))?
                .trim()
                .to_owned(),
            told: Mutex::default(),
        })
    }

    /// The status, and the body.
    async fn ask(
        &self,
        method: Method,
        path: &str,
        key: Option<[u8; 32]>,
        body: Value,
    ) -> Result<(u16, Value)> {
        let mut request = http_client::new().request(method, format!("{}/v1{path}", self.url));
        request = request.header("s2-basin", BASIN).bearer_auth(&self.token);
        if let Some(key) = key {
            request = request.header("s2-encryption-key", STANDARD.encode(key));
        }
        if !body.is_null() {
            request = request.json(&body);
        }
        let answer = request.send().await?;
        let (status, heard) = (answer.status().as_u16(), format!("{:?}", answer.headers()));
        let body = answer.text().await?;
        if status != 200 && status != 201 {
            self.hear(&format!("{heard}\n{body}\n"));
        }
        Ok((status, serde_json::from_str(&body).unwrap_or_default()))
    }

    async fn get(&self, path: &str) -> Result<Response> {
        let request = http_client::new().get(format!("{}{path}", self.url));
        Ok(request.send().await?)
    }

    fn hear(&self, text: &str) {
        self.told.lock().push_str(text);
    }

    /// Appends in every way that a key can come.
    async fn append(&self, cipher: &str) -> Result<()> {
        let config = json!({"config": {"create_stream_on_append": true, "stream_cipher": cipher}});
        let (status, _) = self
            .ask(Method::PUT, &format!("/basins/{BASIN}"), None, config)
            .await?;
        assert!(status < 300, "{status}");
        let body = json!({"records": [{"headers": [["name", SECRET]], "body": SECRET}]});
        let path = format!("/streams/{cipher}/records");
        assert_eq!(self.ask(Method::POST, &path, Some(KEY), body).await?.0, 200);

        let client = millrace_client::Client::builder()
            .endpoints([self.url.as_str()])
            .access_token(&self.token)
            .build()?;
        let stream = client.basin(BASIN)?.stream(cipher)?.with_encryption_key(&KEY);
        let session = stream.append_session(Default::default())?;
        let batch = millrace_client::Batch::new([SECRET])?;
        session.submit(batch).await?.await?;
        session.close().await?;
        Ok(())
    }

    async fn assert_reads(&self, cipher: &str) -> Result<()> {
        let path = format!("/streams/{cipher}/records?seq_num=0");
        let (status, read) = self.ask(Method::GET, &path, Some(KEY), Value::Null).await?;
        assert_eq!(status, 200);
        let bodies = read["records"].as_array().expect("records").iter();
        assert!(bodies.clone().count() == 2 && bodies.clone().all(|record| record["body"] == SECRET));
        let (status, _) = self.ask(Method::GET, &path, Some([7; 32]), Value::Null).await?;
        assert_eq!(status, 400, "with another key");
        Ok(())
    }

    /// A token that is used, and refused what it may not do.
    async fn issue(&self) -> Result<String> {
        let scope = json!({"basins": {"exact": BASIN}, "streams": {"prefix": ""}, "ops": ["read"]});
        let asked = json!({"id": "reader", "scope": scope});
        let (status, issued) = self.ask(Method::POST, "/access-tokens", None, asked).await?;
        assert_eq!(status, 201);
        let token = issued["access_token"].as_str().expect("a token").to_owned();
        for (token, path, expected) in [
            (token.as_str(), "/basins", 403),
            (MADE_UP, "/basins", 401),
            (token.as_str(), "/streams/aegis-256/records?seq_num=0", 400),
        ] {
            let client = Self {
                url: self.url.clone(),
                token: token.to_owned(),
                told: Mutex::default(),
            };
            assert_eq!(
                client.ask(Method::GET, path, None, Value::Null).await?.0,
                expected,
                "{path}"
            );
            self.hear(&client.told.lock());
        }
        Ok(token)
    }
}

/// Files below `dir` that have `text` in them, and how many were looked through.
fn holding(dir: &Path, text: &[u8]) -> (Vec<String>, usize) {
    let mut files = files(dir);
    files.retain(|file| !file.ends_with(ROOT_TOKEN));
    let holds =
        |file: &&PathBuf| memchr::memmem::find(&std::fs::read(file).unwrap_or_default(), text).is_some();
    let holding = files.iter().filter(holds).map(|file| file.display().to_string());
    (holding.collect(), files.len())
}

#[tokio::test]
async fn nothing_that_stays_or_is_told_shows_a_token_a_key_or_a_record() -> Result<()> {
    let scratch = Scratch::new("secrets")?;
    let collector = Collector::start();
    let mut node = hasty(scratch.path());
    let everything = ["--log", "trace", "--auth", "tokens", "--audit", "--otlp"];
    node.args.extend(everything.map(Into::into));
    node.args
        .extend([collector.url(), "--trace-ratio=1".into()].map(Into::into));
    let server = node.start().await?;
    let client = Client::new(&node, &server)?;

    let ciphers = ["aegis-256", "aes-256-gcm"];
    for cipher in ciphers {
        client.append(cipher).await?;
        client.assert_reads(cipher).await?;
    }
    let token = client.issue().await?;
    // The search finds what is there.
    let config = json!({"create_stream_on_append": true, "stream_cipher": null});
    client
        .ask(Method::PATCH, &format!("/basins/{BASIN}"), None, config)
        .await?;
    let plain = json!({"records": [{"body": CLEAR}]});
    let (status, _) = client
        .ask(Method::POST, "/streams/plain/records", None, plain)
        .await?;
    assert_eq!(status, 200);
    client.hear(&client.get("/metrics").await?.text().await?);
    server.kill().await?;

    let server = node.start().await?;
    let client = Client {
        told: client.told,
        ..Client::new(&node, &server)?
    };
    for cipher in ciphers {
        client.assert_reads(cipher).await?;
    }
    flushed(&node).await;
    for cipher in ciphers {
        client.assert_reads(cipher).await?;
    }
    client.hear(&client.get("/metrics").await?.text().await?);
    server.stop().await?;

    std::fs::write(scratch.path().join("told"), &*client.told.lock())?;
    std::fs::write(scratch.path().join("traces"), collector.text())?;
    for (there, place) in [
        (CLEAR, "store"),
        ("decryption_failed", "told"),
        ("millrace_", "told"),
        (BASIN, "traces"),
        ("TRACE", ".log"),
    ] {
        let (found, looked) = holding(scratch.path(), there.as_bytes());
        assert!(
            found.iter().any(|path| path.contains(place)),
            "{there:?} in {looked} files"
        );
    }
    let key = STANDARD.encode(KEY);
    for secret in [
        &KEY[..],
        key.as_bytes(),
        &key.as_bytes()[..20],
        SECRET.as_bytes(),
        client.token.as_bytes(),
        token.as_bytes(),
        MADE_UP.as_bytes(),
    ] {
        let (found, _) = holding(scratch.path(), secret);
        assert!(
            found.is_empty(),
            "{:?} is in {found:?}",
            String::from_utf8_lossy(secret)
        );
    }
    Ok(())
}
