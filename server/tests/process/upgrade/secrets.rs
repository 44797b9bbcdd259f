//! What kept data has beyond its JSON file: an access token, and a stream for each cipher.

use anyhow::Result;
use millrace_api::name::AccessTokenId;
use millrace_testkit::http_client;
use serde_json::{Value, json};

use crate::upgrade::opened::Running;

const TOKEN: &str = "kept-reader";
const CIPHERS: [&str; 2] = ["aegis-256", "aes-256-gcm"];
/// The bytes 0 to 31.
const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const BODIES: [&str; 2] = ["first secret", "second secret"];

pub async fn add(url: &str) -> Result<()> {
    let client = http_client::new();
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["read"]});
    let issue = client.post(format!("{url}/v1/access-tokens"));
    let issue = issue.json(&json!({"id": TOKEN, "scope": scope}));
    issue.send().await?.error_for_status()?;
    for cipher in CIPHERS {
        let basin = format!("secret-{cipher}");
        let config = json!({"config": {"create_stream_on_append": true, "stream_cipher": cipher}});
        let create = client.put(format!("{url}/v1/basins/{basin}")).json(&config);
        create.send().await?.error_for_status()?;
        let records = json!({"records": BODIES.map(|body| json!({"body": body}))});
        let append = client.post(format!("{url}/v1/streams/s/records"));
        let append = append.header("s2-basin", basin).header("s2-encryption-key", KEY);
        append.json(&records).send().await?.error_for_status()?;
    }
    Ok(())
}

pub async fn assert_present(node: &Running) {
    let id = AccessTokenId::new(TOKEN).unwrap();
    let token = node.meta.state().at_once(|state| state.access_token(&id));
    assert!(token.unwrap().is_some());
    for cipher in CIPHERS {
        let read = http_client::new()
            .get(format!("{}/v1/streams/s/records?seq_num=0", node.url))
            .header("s2-basin", format!("secret-{cipher}"))
            .header("s2-encryption-key", KEY);
        let read: Value = read.send().await.unwrap().json().await.unwrap();
        let records = read["records"].as_array().unwrap_or_else(|| panic!("{read}"));
        let bodies: Vec<_> = records.iter().map(|record| &record["body"]).collect();
        assert_eq!(bodies, BODIES);
    }
}
