//! Input of `millrace append` that is cut or invalid.

use std::io::Write;

use rustix::process::Signal;

use super::Shell;

#[tokio::test]
async fn a_signal_that_also_ends_the_pipe_stores_no_partial_record() {
    let (shell, _, _server) = Shell::start(&[]).await;
    for (signal, code) in [
        (Signal::INT, Some(130)),
        (Signal::TERM, Some(130)),
        (Signal::HUP, None),
    ] {
        // More than a pipe holds, so the command is reading when the write returns.
        let long = " ".repeat(200_000);
        for (format, cut) in [
            ("lines", "amount=2"),
            ("json", "{}"),
            ("json", "{"),
            ("json", "\n"),
            ("whole", "a\n"),
        ] {
            let (mut append, mut input) = shell.spawn("result", &format!("append $S --format {format}"));
            write!(input, "{long}{cut}").unwrap();
            append.signal(Signal::STOP).unwrap();
            append.signal(signal).unwrap();
            drop(input);
            // SIGHUP may have ended it already.
            _ = append.signal(Signal::CONT);
            assert_eq!(append.exit().await.unwrap().code(), code, "{}", append.output());
        }
    }
    assert_eq!(shell.ok("printf last | $M append $S; $M read $S").await, "last\n");
}

#[tokio::test]
async fn a_file_with_a_line_that_the_stream_would_refuse_appends_nothing() {
    let (shell, _, _server) = Shell::start(&["--default-basin=test-basin", "--auth=tokens"]).await;
    let script = r#"
        put() {
            curl -fsX PUT $S2_BASIN_ENDPOINT/v1/$1 --oauth2-bearer $S2_ACCESS_TOKEN -H "s2-basin: $B" --json "$2"
        }
        put stream/json '[]'
        put streams/timed '{"timestamping":{"mode":"client-require"}}'
        $M token issue writer --ops append --url $S2_ACCOUNT_ENDPOINT > token
        { seq 2000; echo '{"cut":'; seq 9; } > lines
        records() { printf '{"timestamp":%d}\n' $(seq 1999); printf '%s\n{}\n' $1; }
        records '{"timestamp":1}' > untimed
        records '{"headers":[["","close"]]}' > closing
        records '{"headers":[["","fence"]],"body":"new"}' > fencing"#;
    shell.ok(script).await;
    for (args, why) in [
        ("$B/json lines", "JSON"),
        ("$B/json lines --token $(cat token)", "JSON"),
        ("$B/timed untimed --json", "timestamp"),
        ("$S closing --json --commands", "closes"),
        ("$S fencing --json --commands --fencing-token ''", "fence"),
    ] {
        let ran = shell.run(&format!("$M append {args}")).await;
        assert_eq!(ran.assert_fails("line 2001: ").assert_fails(why).code, Some(2));
    }
    assert_eq!(shell.ok("$M list $B | xargs -n1 $M read").await, "");

    shell
        .ok("$M create $S; $M append $S lines --token $(cat token); $M read $S | cmp - lines")
        .await;
    shell
        .run("cat lines | $M append $B/json")
        .await
        .assert_fails("line 2001: ")
        .assert_fails("including line 2000");
    let unforeseen = shell
        .run("$M append $B/timed untimed --json --token $(cat token)")
        .await;
    unforeseen.assert_fails("line 2001: ");
}

#[tokio::test]
async fn blank_lines_are_skipped_only_for_a_json_stream() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    let script = r#"
        printf '1\n\n \r\n2\n\n' > lines
        $M create $S --content-type application/json
        token=$($M token issue writer --ops append --url $S2_ACCOUNT_ENDPOINT)
        $M append $S lines; $M append $S lines --token $token; cat lines | $M append $S --token $token
        $M append $B/plain lines --token $token
        $M read $S --raw; $M read $B/plain | wc -l"#;
    assert_eq!(shell.ok(script).await, "1212125\n");
    shell
        .run(r"printf '\n\n{' | $M append $S")
        .await
        .assert_fails("line 3: ");
}
