//! The data commands, as a shell runs them.

mod config;
mod dev;
mod input;
mod long_uploads;
mod prefix;
mod proxies;
mod queues;

use std::fs::File;
use std::io::{PipeWriter, Write};

use axum::body::{Body, to_bytes};
use futures::TryStreamExt;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use millrace_client::{Client, ReadOptions};
use millrace_jepsen::live::process::Process;
use millrace_testkit::http_client;
use millrace_testkit::wait::{PATIENCE, eventually};
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::{Cluster, Node, Ran, Scratch, Server, millrace, program, run};

/// Runs scripts in which `$M` is the program, `$B` a basin that creates streams on append, and `$S` a stream in it.
struct Shell {
    scratch: Scratch,
    url: String,
    /// The proxy of `run_with_race` speaks only HTTP/1, instead of only HTTP/2.
    has_http1_proxy: bool,
    /// Its `server` header.
    proxy_name: &'static str,
}

impl Shell {
    async fn start(args: &[&str]) -> (Self, Node, Server) {
        let scratch = Scratch::new("data").unwrap();
        let mut node = Node::local(scratch.path(), "node").with(args);
        // No other test takes this address while the node restarts.
        node.http_addr = "127.0.62.1:0".into();
        let server = node.start().await.unwrap();
        node.http_addr = server.url().replace("http://", "");
        let shell = Self {
            scratch,
            url: server.url().into(),
            has_http1_proxy: false,
            proxy_name: "test",
        };
        shell.ok("$M create $B --create-stream-on-append").await;
        (shell, node, server)
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command
            .args(["-eo", "pipefail", "-c", script])
            .current_dir(self.scratch.path())
            .kill_on_drop(true);
        let token = std::fs::read_to_string(self.scratch.path().join("node-data/root-token"));
        command.env("M", program()).envs([
            ("B", "test-basin"),
            ("S", "test-basin/s"),
            ("S2_ACCOUNT_ENDPOINT", &self.url),
            ("S2_BASIN_ENDPOINT", &self.url),
            ("S2_ACCESS_TOKEN", &token.unwrap_or_default()),
        ]);
        command
    }

    async fn run(&self, script: &str) -> Ran {
        timeout(PATIENCE, run(&mut self.command(script)))
            .await
            .expect(script)
    }

    async fn ok(&self, script: &str) -> String {
        self.run(script).await.assert_ok().stdout
    }

    /// Each script must fail with its exit code and message.
    async fn refuses(&self, failures: &[(&str, i32, &str)]) {
        for (script, code, message) in failures {
            assert_eq!(
                self.run(script).await.assert_fails(message).code,
                Some(*code),
                "{script}"
            );
        }
    }

    /// Starts the program with a non-blocking pipe as its input. Its standard output goes to the file `name`.
    fn spawn(&self, name: &str, args: &str) -> (Process, PipeWriter) {
        let ((input, writer), path) = (std::io::pipe().unwrap(), self.scratch.path().join(name));
        rustix::io::ioctl_fionbio(&input, true).unwrap();
        let mut command = self.command(&format!("exec $M {args}"));
        let process = Process::spawn_with(&mut command, &path.with_extension("log"), |it| {
            it.stdin(input).stdout(File::create(&path).unwrap())
        });
        (process.unwrap(), writer)
    }

    async fn until_printed(&self, name: &str, line: &str) {
        self.ok(&format!("until grep -qx {line} {name}; do sleep 0.02; done"))
            .await;
    }

    /// Runs the program through a proxy, which runs `script` before the request that `when` first selects. With a
    /// `status`, that request is not forwarded, and gets an empty response.
    async fn run_with_race(
        &self,
        args: &str,
        mut when: impl FnMut(&mut Request<Incoming>) -> bool,
        script: &str,
        status: Option<StatusCode>,
    ) -> Ran {
        #[allow(clippy::disallowed_methods, reason = "the network of the test, on loopback")]
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = if args.contains("$PROXY") {
            ""
        } else {
            "--url $PROXY"
        };
        let command = format!("PROXY=http://{}; $M {args} {url}", listener.local_addr().unwrap());
        let mut has_raced = false;
        let (requests, mut received) = tokio::sync::mpsc::unbounded_channel();
        let service = service_fn(move |request| {
            let (reply, response) = tokio::sync::oneshot::channel::<Response<Body>>();
            requests.send((request, reply)).unwrap();
            response
        });
        let forward = async {
            let client = http_client::builder().http2_prior_knowledge().build().unwrap();
            while let Some((mut request, reply)) = received.recv().await {
                if when(&mut request) && !std::mem::replace(&mut has_raced, true) {
                    self.ok(script).await;
                    if let Some(status) = status {
                        _ = reply.send(Response::builder().status(status).body(Body::empty()).unwrap());
                        continue;
                    }
                }
                let (mut head, body) = request.into_parts();
                head.headers.remove("host");
                let url = format!("{}{}", self.url, head.uri.path_and_query().unwrap());
                let body = to_bytes(Body::new(body), usize::MAX).await.unwrap();
                let sent = client.request(head.method, url).headers(head.headers).body(body);
                let mut response = Response::from(sent.send().await.unwrap()).map(Body::new);
                response
                    .headers_mut()
                    .insert("server", self.proxy_name.parse().unwrap());
                _ = reply.send(response);
            }
        };
        let accept = async {
            loop {
                let socket = TokioIo::new(listener.accept().await.unwrap().0);
                if self.has_http1_proxy {
                    tokio::spawn(http1::Builder::new().serve_connection(socket, service.clone()));
                } else {
                    tokio::spawn(
                        http2::Builder::new(TokioExecutor::new()).serve_connection(socket, service.clone()),
                    );
                }
            }
        };
        tokio::select! {
            ran = self.run(&command) => ran,
            () = forward => unreachable!(),
            _ = accept => unreachable!(),
        }
    }
}

const RECREATE: &str = "$M delete $S; until $M create $S; do sleep 0.1; done; seq 3 | $M append $S";
const QUICK_DELETION: [&str; 2] = ["--deletion-grace=1ms", "--housekeeping-interval=100ms"];

fn is_session(request: &mut Request<Incoming>) -> bool {
    request
        .headers()
        .get("content-type")
        .is_some_and(|it| it == "s2s/proto")
}

#[tokio::test]
async fn records_survive_pipes_and_files() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let script = r#"
        { seq 20000; printf '\n\xff\0\e[1m\n'; } > lines
        $M append $S lines --match-seq-num 0
        $M read $S | cmp - lines
        $M read $S --json | $M append "s2://$B/a/b ?%" --json
        cmp <($M read $S --json) <($M read "$B/a/b ?%" --json)
        $M append $B/whole --format whole < lines
        $M read $B/whole --raw | cmp - lines
        export S2_ENCRYPTION_KEY=$(head -c 32 /dev/zero | base64)
        $M create secret-basin --cipher aegis-256; $M create secret-basin/s
        echo secret | $M append secret-basin/s; $M read secret-basin/s | grep -qx secret"#;
    assert_eq!(
        shell.run(script).await.assert_ok().json(),
        json!({"records": 20002, "start": 0, "end": 20002, "last_line": 20002, "in_doubt": 0})
    );
    for early in [
        "$M read $S --json | head -1",
        "$M read $S --follow --last 1 | head -1",
    ] {
        assert_eq!(shell.run(early).await.assert_ok().stderr, "");
    }
    assert_eq!(
        shell.ok("$M list; $M list $B/a").await,
        "secret-basin\ntest-basin\ntest-basin/a/b ?%\n"
    );
}

#[tokio::test]
async fn a_read_asks_for_no_more_than_its_count() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell.ok("seq 100 | $M append $S").await;
    for options in ["$S", "$S --follow"] {
        let mut sessions = Vec::new();
        let note = |request: &mut Request<Incoming>| {
            sessions.extend(is_session(request).then(|| request.uri().query().unwrap().to_owned()));
            true
        };
        let read = format!("read {options} --count 2");
        assert_eq!(
            shell.run_with_race(&read, note, "true", None).await.stdout,
            "1\n2\n"
        );
        assert_eq!(sessions, ["seq_num=0&count=2"]);
    }
}

#[tokio::test]
async fn reads_start_and_stop_where_asked_and_hide_commands() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let script = r#"
        $M create $S --retention 30d
        printf '{"timestamp":%d000,"body":"%s"}\n' 1 a 2 b 3 c | $M append $S --json
        $M trim $S --before 1970-01-01T00:00:02Z
        echo d | $M append $S
        $M close $S; $M close $S"#;
    shell.ok(script).await;
    for (options, expected) in [
        ("", "bcd"),
        ("--from 2", "cd"),
        ("--from '10m ago'", "d"),
        ("--from 2999-01-01", ""),
        ("--until '10m ago'", "bc"),
        ("--from @3000ms --until 1h", "c"),
        ("--from '1970-01-01 00:01'", "d"),
        ("--until 9999999999", "bcd"),
        ("--last 1", "d"),
        ("--last 2", "cd"),
        ("--last 99", "bcd"),
        ("--count 2", "bc"),
        ("--count 3", "bcd"),
        ("--count 3 --follow", "bcd"),
        ("--count 4 --follow", "bcd"),
        ("--follow", "bcd"),
        ("--follow --last 0", ""),
    ] {
        assert_eq!(
            shell.ok(&format!("$M read $S --raw {options}")).await,
            expected,
            "{options}"
        );
    }
    assert!(
        shell
            .run("$M read $S --from 0")
            .await
            .assert_ok()
            .says("0 to 0 were trimmed")
    );
    assert_eq!(shell.ok("$M read $S --json --commands").await.lines().count(), 5);
    shell
        .run("$M show $S")
        .await
        .assert_prints("closed")
        .assert_prints("30d");
    assert!(
        shell
            .run("$M read $S --from 1h --until 2h")
            .await
            .says("range is empty")
    );
    let in_seconds = r#"echo '{"timestamp":1769860800}' | $M append $B/t --json"#;
    assert!(shell.run(in_seconds).await.assert_ok().says("milliseconds"));
}

#[tokio::test]
async fn each_kind_of_failure_has_its_exit_code() {
    let (shell, _, server) = Shell::start(&["--auth=tokens"]).await;
    shell
        .ok(r#"printf '{"body":"a"}\n{"level":1}\n' > bad; $M create $B/closed; $M close $B/closed"#)
        .await;
    let failures = [
        ("$M append $S bad --json", 2, "nothing was appended"),
        ("$M close $S", 3, "stream_not_found"),
        ("cat bad | $M append $S --json", 2, "including line 1"),
        ("$M read $S > /dev/full", 1, "standard output"),
        ("$M delete $B/ --recursive", 2, "stream name"),
        ("$M delete $B", 4, "--recursive"),
        ("$M create $S", 4, "already exists"),
        ("$M trim $S --before 2", 4, "--before 1"),
        ("$M trim $S --before 2999-01-01", 2, "in the future"),
        (
            "$M trim $S --before 0; $M read $S --json --commands | $M append $B/c --json --commands",
            2,
            "wrong records",
        ),
        ("$M append $S bad --match-seq-num 0", 4, "next one is 2"),
        ("$M append $S bad --fencing-token t", 4, "token mismatch"),
        ("$M append $B/closed bad", 4, "is closed"),
        ("$M list --token wrong", 5, "S2_ACCESS_TOKEN"),
        ("$M read $S --until 1769860800000", 4, "--until @1769860800000"),
        ("$M read $S --from 1769860800", 4, "--from @1769860800000"),
        ("$M trim $S --before 1769860800", 4, "--before @1769860800000"),
        (
            "$M trim $S --before '2020-01-31 12:00'",
            2,
            "2020-01-31T12:00:00Z",
        ),
        (
            "$M trim $S --before 1769860800 --token $($M token issue t --ops append,trim --url $S2_ACCOUNT_ENDPOINT)",
            5,
            "looks like a timestamp",
        ),
    ];
    shell.refuses(&failures).await;
    let script =
        "$M create $S --if-not-exists; S2_BASIN_ENDPOINT=http:// $M read $S --url $S2_ACCOUNT_ENDPOINT";
    assert_eq!(shell.ok(script).await, "a\n");
    let basins = shell
        .ok("$M list $B | xargs -n1 $M delete; $M delete $B; $M list")
        .await;
    assert!(!basins.contains("test-basin"));
    server.kill().await.unwrap();
    assert_eq!(shell.run("$M append $S bad").await.code, Some(6));
}

#[tokio::test]
async fn json_output_escapes_control_characters_and_keeps_its_value() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    let name = "x\u{9b}2J\u{202e}";
    let url = "--url $S2_ACCOUNT_ENDPOINT";
    shell
        .ok(&format!("$M create $B/{name}; $M token issue {name} {url}"))
        .await;
    for command in ["list $B", "token list"] {
        let ran = shell.run(&format!("$M {command} --json {url}")).await.assert_ok();
        assert!(
            ran.stdout.is_ascii() && ran.json().to_string().contains(name),
            "{ran:?}"
        );
    }
}

#[tokio::test]
async fn a_name_that_forks_hold_is_not_said_to_be_free_soon() {
    let (shell, _, _server) = Shell::start(&["--default-basin=test-basin"]).await;
    let script = "
        curl -fsX PUT $S2_BASIN_ENDPOINT/v1/stream/s
        curl -fsX PUT $S2_BASIN_ENDPOINT/v1/stream/branch -H 'stream-forked-from: /v1/stream/s'
        $M delete $S";
    shell.ok(script).await;
    for script in ["$M create $S", "echo a | $M append $S", "$M read $S --follow"] {
        let ran = shell.run(script).await.assert_fails("forks");
        assert!(!ran.says("seconds") && !ran.says("retrying"), "{ran:?}");
    }
}

#[tokio::test]
async fn a_writer_and_a_follower_continue_after_a_restart() {
    let (shell, node, server) = Shell::start(&[]).await;
    shell.ok("$M create $S").await;
    let (mut follower, _) = shell.spawn("out", "read $S --follow");
    let (mut writer, mut input) = shell.spawn("result", "append $S");
    writeln!(input, "before").unwrap();
    shell.until_printed("out", "before").await;
    server.stop().await.unwrap();
    writeln!(input, "during").unwrap();
    let _server = node.start().await.unwrap();
    shell.until_printed("out", "during").await;
    writer.signal(Signal::INT).unwrap();
    assert_eq!(writer.exit().await.unwrap().code(), Some(130));
    assert!(
        writer.output().contains("including line 2"),
        "{}",
        writer.output()
    );
    shell.ok("$M close $S").await;
    assert!(follower.exit().await.unwrap().success());
    assert_eq!(shell.ok("cat out").await, "before\nduring\n");
}

#[tokio::test]
async fn records_in_doubt_are_reported_and_not_sent_again() {
    let (shell, node, server) = Shell::start(&[]).await;
    shell.ok("$M create $S").await;
    let (mut writer, mut input) = shell.spawn("result", "append $S --format lines --json");
    writeln!(input, "first").unwrap();
    shell.ok("$M read $S --follow --count 1").await;
    server.signal(Signal::STOP).unwrap();
    // More lines than the pipe and the parser hold, so at least one has been sent when this returns.
    input
        .write_all(("x".repeat(100_000) + "\n").repeat(12).as_bytes())
        .unwrap();
    server.kill().await.unwrap();
    let _server = node.start().await.unwrap();
    assert_eq!(
        writer.exit().await.unwrap().code(),
        Some(7),
        "{}",
        writer.output()
    );
    assert!(shell.run("cat result").await.json()["in_doubt"].as_u64() > Some(0));
}

#[tokio::test]
async fn neither_a_follower_nor_a_writer_resumes_in_a_recreated_stream() {
    let (shell, node, server) = Shell::start(&QUICK_DELETION).await;
    shell.ok("$M create $S").await;
    let (mut writer, mut input) = shell.spawn("result", "append $S");
    writeln!(input, "old").unwrap();
    let (mut follower, _) = shell.spawn("out", "read $S --follow");
    shell.until_printed("out", "old").await;
    follower.signal(Signal::STOP).unwrap();
    server.stop().await.unwrap();
    let _server = node.start().await.unwrap();
    shell.ok(&format!("{RECREATE}; $M close $S")).await;
    writeln!(input, "late").unwrap();
    assert_eq!(
        writer.exit().await.unwrap().code(),
        Some(3),
        "{}",
        writer.output()
    );
    follower.signal(Signal::CONT).unwrap();
    assert_eq!(follower.exit().await.unwrap().code(), Some(3));
    assert_eq!(shell.ok("cat out").await, "old\n");
}

#[tokio::test]
async fn a_follower_continues_after_a_restore_only_if_it_has_read_no_lost_record() {
    let (shell, node, server) = Shell::start(&[]).await;
    shell
        .ok("echo kept | $M append $S; echo kept | $M append $B/t")
        .await;
    shell
        .ok("$M backup create --to file://$PWD/backups --data-dir node-data")
        .await;
    shell.ok("echo lost | $M append $S").await;
    let (mut ahead, _) = shell.spawn("ahead", "read $S --follow");
    shell.until_printed("ahead", "lost").await;
    let (mut intact, _) = shell.spawn("intact", "read $B/t --follow");
    shell.until_printed("intact", "kept").await;
    let (mut by_prefix, _) = shell.spawn("prefix", "read $B --prefix --follow --last 0");
    shell
        .ok("until [ -s prefix ]; do echo x | $M append $B/u; sleep 0.1; done")
        .await;
    let client = Client::builder().endpoints([shell.url.as_str()]).build().unwrap();
    let mut sessions = Vec::new();
    for (name, records) in [("s", 2), ("t", 1)] {
        let stream = client.basin("test-basin").unwrap().stream(name).unwrap();
        let mut session = stream.read_session(ReadOptions::from_seq_num(0));
        let read: Vec<_> = session.catch_up().try_collect().await.unwrap();
        assert_eq!(read.into_iter().flatten().count(), records);
        sessions.push(session);
    }
    by_prefix.signal(Signal::STOP).unwrap();
    ahead.signal(Signal::STOP).unwrap();
    server.kill().await.unwrap();
    let restore = "$M restore --from file://$PWD/backups --data-dir node-data";
    shell
        .ok(&format!(
            "rm -r node-data node-store; {restore} --store {}",
            node.store
        ))
        .await;
    let _server = node.start().await.unwrap();
    shell
        .ok("for s in $S $B/t; do seq 2 | $M append $s; $M close $s; done")
        .await;
    for follower in [&mut ahead, &mut by_prefix] {
        follower.signal(Signal::CONT).unwrap();
        assert_eq!(follower.exit().await.unwrap().code(), Some(1));
        assert!(
            follower.output().contains("has lost records"),
            "{}",
            follower.output()
        );
    }
    assert!(intact.exit().await.unwrap().success(), "{}", intact.output());
    assert_eq!(shell.ok("cat ahead intact | xargs").await, "kept lost kept 1 2\n");

    // The Rust client's sessions reconnect only now.
    let error = sessions[0].try_next().await.unwrap_err();
    assert!(error.to_string().contains("lost records before 2"), "{error}");
    let batch = sessions[1].try_next().await.unwrap().unwrap();
    assert_eq!(batch.records()[0].seq_num, 1);
}

#[tokio::test]
async fn a_read_does_not_continue_in_a_recreated_stream_after_its_session_ends() {
    let (shell, _, _server) = Shell::start(&QUICK_DELETION).await;
    shell.ok("echo old | $M append $S").await;
    let ran = shell
        .run_with_race("read $S", is_session, RECREATE, Some(StatusCode::OK))
        .await;
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(3), ""));
}

#[tokio::test]
async fn a_follower_does_not_start_in_a_recreated_stream() {
    let (shell, _, _server) = Shell::start(&QUICK_DELETION).await;
    shell.ok("echo old | $M append $S").await;
    let race = format!("{RECREATE}; $M close $S");
    let ran = shell
        .run_with_race("read $S --follow --from 1", is_session, &race, None)
        .await;
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(3), ""));
}

#[tokio::test]
async fn a_follower_does_not_reconnect_to_a_recreated_stream() {
    let (shell, _, _server) = Shell::start(&QUICK_DELETION).await;
    shell.ok("echo old | $M append $S").await;
    let mut sessions = 0;
    let is_second_session = |request: &mut Request<Incoming>| {
        if !is_session(request) {
            return false;
        }
        sessions += 1;
        if sessions == 1 {
            // The server ends this session after a record.
            *request.uri_mut() = format!("{}&count=1", request.uri()).parse().unwrap();
        }
        sessions == 2
    };
    let race = format!("{RECREATE}; $M close $S");
    let ran = shell
        .run_with_race("read $S --follow", is_second_session, &race, None)
        .await;
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(3), "old\n"));
}

#[tokio::test]
async fn a_delete_in_doubt_is_not_sent_again() {
    let (shell, _, _server) = Shell::start(&QUICK_DELETION).await;
    shell.ok("$M create $S").await;
    let is_delete = |request: &mut Request<Incoming>| request.method() == Method::DELETE;
    let ran = shell
        .run_with_race("delete $S", is_delete, RECREATE, Some(StatusCode::BAD_GATEWAY))
        .await;
    ran.assert_fails("502");
    assert_eq!(shell.ok("$M read $S --raw").await, "123");
}

#[tokio::test]
async fn a_trim_during_a_read_of_the_last_records_drops_only_what_it_trims() {
    let (shell, _, _server) = Shell::start(&[]).await;
    // The two commands at the end make the search take two sessions, and look further back than it needs to.
    shell
        .ok("seq 0 9 | $M append $S; $M trim $S --before 0; $M trim $S --before 0")
        .await;
    let mut sessions = 0;
    let is_third = |request: &mut Request<Incoming>| {
        sessions += u32::from(is_session(request));
        sessions == 3
    };
    let ran = shell
        .run_with_race("read $S --raw --last 3", is_third, "$M trim $S --before 8", None)
        .await;
    assert_eq!(ran.stdout, "89");
    assert!(ran.assert_ok().says("7 to 7 were trimmed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_of_a_cluster_knows_the_size_of_unflushed_records() {
    let cluster = Cluster::new().with(&["--flush-interval=10m"]).start().await;
    cluster.api(1).append("s", "hello").await.unwrap();
    for id in 1..=3 {
        eventually("the summary has the size", async || {
            let page = cluster
                .api(id)
                .request(Method::GET, "streams?summary=true")
                .send()
                .await
                .unwrap();
            page.json::<Value>().await.unwrap()["streams"][0]["summary"]["bytes"] == 13
        })
        .await;
    }
}

#[tokio::test]
async fn an_ephemeral_node_writes_no_file_and_ends_with_its_input() {
    let (scratch, (input, writer)) = (Scratch::new("ephemeral").unwrap(), std::io::pipe().unwrap());
    rustix::io::ioctl_fionbio(&input, true).unwrap();
    let mut command = millrace(&["dev", "--ephemeral"]);
    command.current_dir(scratch.path()).env("TMPDIR", scratch.path());
    let process = Process::spawn_with(&mut command, &scratch.path().join("log"), |it| it.stdin(input));
    let mut server = Server::ready(process.unwrap()).await.unwrap();
    server.logged("Ctrl-C").await.unwrap();
    let banner = server.output();
    assert!(
        !banner.contains("WARN") && !banner.contains("Express"),
        "{banner}"
    );
    // The indented lines of the banner are its examples.
    let shell = Shell {
        scratch,
        url: String::new(),
        has_http1_proxy: false,
        proxy_name: "test",
    };
    assert_eq!(
        shell
            .ok(r#"millrace() { $M "$@"; }; eval "$(grep '^  ' log)"; ls -A"#)
            .await,
        "hello\nlog\n"
    );
    drop(writer);
    assert!(server.exit().await.unwrap().success());
}
