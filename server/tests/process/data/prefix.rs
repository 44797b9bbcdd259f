//! `read --prefix`.

use http::{Request, StatusCode};
use hyper::body::Incoming;

use super::{QUICK_DELETION, RECREATE, Shell, is_session};

#[tokio::test]
async fn a_prefix_selects_streams_and_labels_their_lines() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    let script = r#"
        printf '{"timestamp":%d000,"body":"%s"}\n' 1 a 3 b | $M append $B/p/1 --json
        printf '{"timestamp":%d000,"body":"%s"}\n' 2 c 4 'd\ne' | $M append $B/p/2 --json
        $M close $B/p/1; $M create $B/p/empty
        $M read $B --prefix --json | $M append $B/q --json
        $M token issue no-summaries --ops list-streams,read --url $S2_ACCOUNT_ENDPOINT > token"#;
    shell.ok(script).await;
    for (options, expected) in [
        ("", "1:a 1:b 2:c 2:d 2:e "),
        ("--last 1", "1:b 2:d 2:e "),
        ("--count 3 --follow", "1:a 1:b 2:c "),
        ("--count 3 --token $(cat token)", "1:a 1:b 2:c "),
        ("--from @2s --until @4s", "1:b 2:c "),
        ("--from 1h", ""),
    ] {
        let printed = shell
            .ok(&format!(r"$M read $B/p/ --prefix {options} | tr '\t\n' ': '"))
            .await;
        assert_eq!(printed.replace("test-basin/p/", ""), expected, "{options}");
    }
    assert_eq!(
        shell.run("$M read $B --prefix --json --count 1").await.json()["stream"],
        "p/1"
    );
    assert_eq!(shell.ok("$M read $B/q --raw").await, "abcd\ne");
    shell
        .refuses(&[
            ("$M read $B/p/", 3, "add --prefix"),
            ("$M read $B", 2, "add --prefix"),
            ("$M read $B --prefix --from 1", 2, "give a time"),
            (
                "$M read $B/p/ --prefix --json --commands | $M append $B/q --json --commands",
                2,
                "several streams",
            ),
        ])
        .await;
    let ran = shell
        .run_with_race(
            "read $B/p/ --prefix --count 1",
            |request| request.uri().path().ends_with("/records"),
            "$M delete $B/p/1",
            None,
        )
        .await;
    assert_eq!(ran.stdout, "test-basin/p/2\tc\n");
    assert!(ran.assert_ok().says("p/1 was deleted"));
}

#[tokio::test]
async fn a_stream_that_cannot_be_read_does_not_hold_up_the_others() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell.ok("seq 2 | $M append $B/b; echo 3 | $M append $B/c").await;
    let (follow, status) = (
        "read $B --prefix --follow --last 1 --count 3",
        Some(StatusCode::BAD_GATEWAY),
    );
    let is_read_in_turn = |request: &mut Request<Incoming>| {
        // Reading ahead fails, so that the failure below is the one that counts.
        if request.uri().path().ends_with("/records") && !is_session(request) {
            *request.uri_mut() = "/missing".parse().unwrap();
        }
        is_session(request)
    };
    let ran = shell
        .run_with_race(follow, is_read_in_turn, "echo 4 | $M append $B/b", status)
        .await;
    assert_eq!(
        ran.assert_ok().stdout.replace("test-basin/", ""),
        "c\t3\nb\t2\nb\t4\n"
    );

    let script = "
        $M update $B --cipher aegis-256
        echo secret | $M append $B/a --encryption-key $(head -c 32 /dev/zero | base64)
        $M read $B --prefix";
    let ran = shell.run(script).await;
    assert_eq!((ran.code, ran.stdout.lines().count()), (Some(2), 4), "{ran:?}");
}

#[tokio::test]
async fn a_followed_prefix_survives_expiry_recreation_and_a_restart() {
    let (shell, node, server) = Shell::start(&QUICK_DELETION).await;
    shell
        .ok(r"$M update $B --create-stream-on-read; printf 'old\nlast\n' | $M append $S")
        .await;
    let (mut follower, _) = shell.spawn("out", "read $B --prefix --follow --last 1 --count 6");
    shell.until_printed("out", "'.*last'").await;
    server.stop().await.unwrap();
    let _server = node.start().await.unwrap();
    shell
        .ok("$M create $B/idle --ttl 2s; echo next | $M append $S")
        .await;
    shell.until_printed("out", "'.*next'").await;
    shell.ok(RECREATE).await;
    shell.until_printed("out", "'.*3'").await;
    shell
        .ok("while [ $($M list $B/idle) ]; do sleep 0.1; done; echo new | $M append $B/a")
        .await;
    assert!(follower.exit().await.unwrap().success(), "{}", follower.output());
    assert_eq!(
        shell.ok("cut -d/ -f2 out | xargs").await,
        "s last s next s 1 s 2 s 3 a new\n"
    );
}

#[tokio::test]
async fn a_follower_warns_of_a_deleted_stream_unless_it_has_read_it_to_its_close() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell
        .ok("echo 1 | $M append $B/closed; $M close $B/closed; echo 2 | $M append $B/open")
        .await;
    let (mut follower, _) = shell.spawn("out", "read $B --prefix --follow");
    shell.until_printed("out", "'.*2'").await;
    // The pass that has printed that is over when a later one prints this.
    shell.ok("echo 3 | $M append $B/a").await;
    shell.until_printed("out", "'.*3'").await;
    shell.ok("$M delete $B/closed; $M delete $B/open").await;
    follower.logged("test-basin/open was deleted").await.unwrap();
    assert!(!follower.output().contains("closed"), "{}", follower.output());
}

#[tokio::test]
async fn a_follower_gets_what_arrives_while_it_lists_and_reads_no_idle_stream() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let fill = r#"curl -fsZ "$S2_BASIN_ENDPOINT/v1/streams/[100-219]/records" -H "s2-basin: $B" \
        --json '{"records":[{"body":"old"}]}'"#;
    shell.ok(fill).await;
    let mut requests = 0;
    let is_second_page = |request: &mut Request<Incoming>| {
        requests += 1;
        request.uri().to_string().ends_with("start_after=199")
    };
    let race = "seq 2 | $M append $B/219; echo 3 | $M append $B/new";
    let ran = shell
        .run_with_race(
            "read $B --prefix --follow --last 0 --count 3",
            is_second_page,
            race,
            None,
        )
        .await;
    assert_eq!(
        ran.assert_ok().stdout.replace("test-basin/", ""),
        "new\t3\n219\t1\n219\t2\n"
    );
    assert!(requests < 20, "{requests}");
}

#[tokio::test]
async fn a_prefix_in_another_spelling_is_explained() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    shell.ok("echo 1 | $M append $B/p/1").await;
    for args in [
        "list $B/'p/*'",
        "read $B/'p/*' --prefix",
        "create $B/w1 --watch 'p/*'",
        "create $B/w2 --watch $B/p/",
        "token issue t --streams $B/p/ --data-dir node-data",
        "token list --prefix 'p/*' --data-dir node-data",
        "cluster streams $B --prefix $B/p/ --data-dir node-data",
    ] {
        let ran = shell.run(&format!("$M {args}")).await.assert_ok();
        let basin = if args.contains("$B/'p") { "test-basin/" } else { "" };
        assert!(ran.says(&format!("did you mean \"{basin}p/\"?")), "{ran:?}");
    }
    let ran = shell.run("$M create $B/q --queue p/ --suffix '*.chat'").await;
    assert!(ran.assert_ok().says("did you mean \".chat\"?"));
    shell.run("$M read $B/'p/*'").await.assert_fails("add --prefix");
    let ran = shell.run("$M cluster streams $B/p/ --data-dir node-data").await;
    ran.assert_prints("p/1");
    let ran = shell.run("echo 1 | $M append $B/'p/*'; $M list $B/'p/*'").await;
    assert!(!ran.assert_prints("p/*").says("warning"));
}

#[tokio::test]
async fn small_streams_are_requested_together_and_printed_in_order() {
    let (shell, _, _server) = Shell::start(&[]).await;
    shell
        .ok("for n in 1 2 3 4; do echo $n | $M append $B/p/$n; done; seq 50000 | $M append $B/p/2")
        .await;
    let mut kinds = String::new();
    let note = |request: &mut Request<Incoming>| {
        kinds.extend(request.uri().path().ends_with("/export").then_some('e'));
        kinds.extend(is_session(request).then_some('s'));
        true
    };
    let ran = shell
        .run_with_race("read $B/p/ --prefix", note, "true", None)
        .await;
    let bodies = ran
        .stdout
        .lines()
        .map(|line| line.split_once('\t').unwrap().1.parse::<u32>().unwrap());
    assert!(bodies.eq([1, 2].into_iter().chain(1..=50_000).chain([3, 4])));
    assert!(
        kinds.starts_with("eee") && kinds.matches('s').count() == 1,
        "{kinds}"
    );
}

#[tokio::test]
async fn deleting_a_prefix_needs_a_slash_and_a_confirmation_and_leaves_no_stream() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    shell
        .ok("for name in 7/a 7/b/c 70/a; do $M create $B/u/$name; done")
        .await;
    shell
        .refuses(&[
            ("$M delete $B/u/7 --prefix --yes", 2, "ends with a slash"),
            ("$M delete $B --prefix --yes", 2, "--recursive"),
            (
                "$M delete $B/u/7/ --prefix --yes --token $($M token issue t --streams u/7/b --ops list-streams,delete-stream --data-dir node-data)",
                5,
                "for all of test-basin/u/7/",
            ),
            (
                "$M delete $B/u/7/ --prefix --yes --token $($M token issue e --streams =u/7/ --ops list-streams,delete-stream --data-dir node-data)",
                5,
                "for all of test-basin/u/7/",
            ),
            (
                "echo yes | $M delete $B/u/7/ --prefix",
                2,
                "would delete 2 streams",
            ),
        ])
        .await;
    // One deletion fails, and a stream appears behind the list.
    let is_deletion = |request: &mut Request<Incoming>| request.method() == "DELETE";
    let (delete, status) = (
        "delete $B/u/7/ --prefix --yes --json",
        Some(StatusCode::BAD_GATEWAY),
    );
    let ran = shell
        .run_with_race(delete, is_deletion, "$M create $B/u/7/0", status)
        .await;
    assert!(ran.says("can create them again"));
    assert_eq!(ran.assert_ok().json()["streams"], 3);
    assert_eq!(shell.ok("$M list $B").await, "test-basin/u/70/a\n");

    // One deletion is refused, among more than run at once.
    shell
        .ok("for name in $(seq 80); do $M create $B/u/7/$name; done")
        .await;
    let ran = shell
        .run_with_race(delete, is_deletion, "true", Some(StatusCode::FORBIDDEN))
        .await;
    assert!(ran.says("deleted 79 streams, but not all"));
}
