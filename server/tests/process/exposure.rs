//! What the program shows to its operator and to other users of the machine.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Result;
use millrace_jepsen::live::ports::Ports;
use millrace_server_base::env::Env;
use millrace_testkit::collector::Collector;
use millrace_testkit::http_client;
use millrace_testkit::wait::PATIENCE;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::support::{Node, Scratch, millrace, run};

fn check(settings: &Path) -> Command {
    let mut command = millrace(&["server", "--check", "--config"]);
    command.arg(settings);
    command
}

#[tokio::test]
async fn help_and_errors_in_the_settings_show_no_secret() -> Result<()> {
    let store = "s3://bucket?secret_access_key=HIDDEN";
    for name in [
        "server", "lite", "dev", "cluster", "storage", "token", "usage", "bench",
    ] {
        let mut help = millrace(&[name, "--help"]);
        help.envs([
            ("MILLRACE_STORE", store),
            ("MILLRACE_EXPRESS", store),
            ("MILLRACE_OTLP", "http://user:HIDDEN@127.0.0.1:1"),
            ("S2_ACCESS_TOKEN", "HIDDEN"),
        ]);
        let out = run(&mut help).await.assert_ok().stdout;
        assert!(!out.contains("HIDDEN"), "{out}");
    }
    let scratch = Scratch::new("help")?;
    let settings = scratch.path().join("millrace.toml");
    std::fs::write(&settings, format!("stor = '{store}'"))?;
    let err = run(&mut check(&settings)).await.assert_fails("`stor`").stderr;
    assert!(!err.contains("HIDDEN"), "{err}");
    Ok(())
}

#[tokio::test]
async fn token_settings_without_auth_start_with_a_warning() -> Result<()> {
    let scratch = Scratch::new("warnings")?;
    let settings = scratch.path().join("millrace.toml");
    std::fs::write(&settings, "auth-metrics = true\ncors-origins = '*'")?;
    let checked = run(&mut check(&settings)).await.assert_ok();
    assert_eq!(checked.stdout, "configuration is valid\n");

    let mut node = Node::local(scratch.path(), "node");
    node.args.extend(["--config".into(), settings.into()]);
    for said in [checked.stderr, node.start().await?.stop().await?] {
        assert!(said.contains("no effect: auth-metrics"), "{said}");
        assert!(said.contains("any web page"), "{said}");
    }
    Ok(())
}

fn only_voter(port: u16) -> String {
    format!("--node-id=1 --cluster-plain --cluster-addr=127.0.0.1:{port} --peers=1=127.0.0.1:{port}")
}

#[tokio::test]
async fn a_new_cluster_that_other_hosts_reach_needs_a_choice_of_auth() -> Result<()> {
    let (scratch, ports) = (Scratch::new("choice")?, Ports::reserve(1)?);
    let voter = only_voter(ports[0]);
    for (name, args) in [("disk", ""), ("store", "--metadata=store"), ("voter", &voter)] {
        let mut node = Node::local(scratch.path(), name).with(args.split_whitespace());
        node.http_addr = "0.0.0.0:0".into();
        // The first refusal must leave nothing that counts as existing data.
        for _ in 0..2 {
            let said = node.refusal().await?;
            assert!(
                said.contains("--auth tokens") && said.contains("--auth none"),
                "{said}"
            );
        }
        assert!(!scratch.path().join(format!("{name}-store/meta")).exists());
        assert!(name != "disk" || !node.data_dir.exists());
        node.clone().with(["--auth=none"]).start().await?.stop().await?;
        let said = node.start().await?.stop().await?;
        assert!(said.contains("anyone who can reach"), "{said}");
    }
    for shape in ["--nodes=1", "--nodes=3", "--locations=us,eu"] {
        let mut dev = millrace(&["dev", shape]);
        dev.current_dir(scratch.path()).env("MILLRACE_CONTAINER", "1");
        run(&mut dev).await.assert_fails("--auth none");
    }
    let mut image = millrace(&["server"]);
    image.current_dir(scratch.path()).env("MILLRACE_CONTAINER", "1");
    run(&mut image).await.assert_fails("-e MILLRACE_AUTH=tokens");
    assert!(!scratch.path().join("millrace-data").exists());
    Ok(())
}

#[tokio::test]
async fn a_standalone_node_keeps_its_tokens_when_it_becomes_a_cluster() -> Result<()> {
    let (scratch, ports) = (Scratch::new("grown")?, Ports::reserve(1)?);
    let voter = only_voter(ports[0]);
    let node = Node::local(scratch.path(), "grown");
    node.clone().with(["--auth=tokens"]).start().await?.stop().await?;
    let grown = node.with(voter.split(' ')).start().await?;
    assert_eq!(grown.api().get("/v1/basins").await.map(|it| it.0), Some(401));
    grown.stop().await?;
    Ok(())
}

#[tokio::test]
async fn misspelled_prefixes_in_the_limits_and_init_files_start_with_a_warning() -> Result<()> {
    let scratch = Scratch::new("prefixes")?;
    let (limits, init) = (
        scratch.path().join("limits.toml"),
        scratch.path().join("init.toml"),
    );
    std::fs::write(&limits, "[streams.'test-basin/logs/']")?;
    let watch = "{ name = 'inbox', watch = { prefix = 'logs/*' } }";
    std::fs::write(
        &init,
        format!("basins = [{{ name = 'test-basin', streams = [{watch}] }}]"),
    )?;
    let node = Node::local(scratch.path(), "node").with([
        format!("--limits={}", limits.display()),
        format!("--init-file={}", init.display()),
    ]);
    let said = node.start().await?.stop().await?;
    assert!(said.contains("matches only this exact name"), "{said}");
    assert!(said.contains("is taken literally"), "{said}");
    Ok(())
}

#[tokio::test]
async fn a_new_data_directory_is_private_and_an_existing_one_keeps_its_mode() -> Result<()> {
    let scratch = Scratch::new("modes")?;
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let node = Node::local(scratch.path(), "node");
    node.start().await?.kill().await?;
    assert_eq!(mode(&node.data_dir), 0o700);
    assert_eq!(mode(&node.data_dir.join("meta")), 0o700);

    std::fs::set_permissions(&node.data_dir, std::fs::Permissions::from_mode(0o750))?;
    node.start().await?.kill().await?;
    assert_eq!(mode(&node.data_dir), 0o750);
    Ok(())
}

#[tokio::test]
async fn a_name_is_escaped_in_a_table_and_exact_in_json() -> Result<()> {
    let name = "x\x1b[2J\nforged\u{202e}";
    let scratch = Scratch::new("names")?;
    let mut node = Node::local(scratch.path(), "node");
    node.args.push("--auth=tokens".into());
    let server = node.start().await?;
    let root = std::fs::read_to_string(node.data_dir.join("root-token"))?;
    let token = json!({"id": name, "scope": {"streams": {"prefix": name}, "ops": ["read"]}});
    let issue = http_client::new().post(format!("{}/v1/access-tokens", server.url()));
    issue
        .bearer_auth(root.trim())
        .json(&token)
        .send()
        .await?
        .error_for_status()?;

    let mut list = millrace(&["token", "list", "--prefix", "x", "--data-dir"]);
    list.arg(&node.data_dir);
    let table = run(&mut list).await.stdout;
    assert_eq!(table.lines().count(), 2, "{table}");
    assert_eq!(table.matches(r"x\u{1b}[2J\nforged\u{202e}").count(), 2, "{table}");
    assert_eq!(
        run(list.arg("--json")).await.json()["access_tokens"][0]["id"],
        name
    );
    Ok(())
}

/// Requests the URL with a trailing space, which no HTTP library would send, and waits until the stream is reset.
async fn send_malformed_over_http2(url: &str) -> Result<()> {
    const RST_STREAM: [u8; 9] = [0, 0, 4, 3, 0, 0, 0, 0, 1];
    let (address, path) = url["http://".len()..].split_once('/').expect("a path");
    let path = format!("/{path} ");
    let len = i8::try_from(path.len())? as u8;
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    // HEADERS on stream 1: GET, http, and a literal path.
    let headers = [0, 0, len + 4, 1, 5, 0, 0, 0, 1, 0x82, 0x86, 0x04, len];
    let request = [
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..],
        &settings,
        &headers,
        path.as_bytes(),
    ];
    let mut connection = Env::system().network.connect(address).await?;
    connection.write_all(&request.concat()).await?;
    let mut received = Vec::new();
    while !received.ends_with(&RST_STREAM) {
        received.push(connection.read_u8().await?);
    }
    Ok(())
}

#[tokio::test]
async fn the_signature_of_a_read_link_is_in_no_log_or_trace() -> Result<()> {
    let (scratch, collector) = (Scratch::new("links")?, Collector::start());
    let (root, access_log) = ("r".repeat(40), scratch.path().join("access.log"));
    let root_file = scratch.path().join("root");
    std::fs::write(&root_file, &root)?;
    let mut node = Node::local(scratch.path(), "node");
    let flags = [
        "--auth=tokens",
        "--audit=the-audit",
        "--log=trace",
        "--trace-ratio=1",
        "--otlp",
        &collector.url(),
    ];
    node.args.extend(flags.map(Into::into));
    node.args.extend([
        "--root-token-file".into(),
        root_file.into(),
        "--access-log".into(),
        access_log.clone().into(),
    ]);
    let server = node.start().await?;
    let (http, api) = (http_client::new(), format!("{}/v1", server.url()));
    let basin = http.put(format!("{api}/basins/my-basin")).bearer_auth(&root);
    basin
        .json(&json!({"config": {"create_stream_on_read": true}}))
        .send()
        .await?
        .error_for_status()?;
    let made = http
        .post(format!("{api}/streams/linked/read-links"))
        .header("s2-basin", "my-basin");
    let made: Value = made.bearer_auth(&root).send().await?.json().await?;
    let url = made["url"].as_str().expect("a URL");
    for client in [
        http.clone(),
        http_client::builder().http2_prior_knowledge().build()?,
    ] {
        for (request, status) in [
            (client.get(format!("{url}&wait=1")), 200),
            (client.get(format!("{url}&count=x")), 400),
            (client.get(url.replace("/records", "/unknown")), 404),
            (client.get(url.replace("/linked/", "/other/")), 401),
            (client.post(url), 403),
        ] {
            assert_eq!(request.send().await?.status(), status);
        }
    }
    send_malformed_over_http2(url).await?;
    let audit = http.get(format!("{api}/streams/events/records?seq_num=0"));
    let audit = audit
        .header("s2-basin", "the-audit")
        .header("accept", "text/event-stream");
    let mut audit = audit.bearer_auth(&root).timeout(PATIENCE).send().await?;
    let mut events = String::new();
    while !events.contains("permission_denied") {
        events += &String::from_utf8_lossy(&audit.chunk().await?.expect("more events"));
    }
    server.stop().await?;
    for (text, expected) in [
        (std::fs::read_to_string(&node.log)?, "TRACE"),
        (std::fs::read_to_string(&access_log)?, "linked"),
        (format!("{:?}", collector.traces("read")), "linked"),
        (events, "authn"),
    ] {
        assert!(text.contains(expected), "{expected} is missing");
        assert_eq!(
            text.lines().find(|line| line.contains(&url[url.len() - 20..])),
            None
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_flag_that_requires_a_missing_setting_is_a_usage_error() {
    let ran = run(&mut millrace(&["server", "--check", "--node-id", "1"])).await;
    let refused = ran.assert_fails("error: --node-id requires --cluster-addr");
    assert_eq!(refused.code, Some(2));
}
