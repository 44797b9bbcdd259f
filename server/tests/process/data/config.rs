//! `create` and `update`, and the commands that messages suggest.

use http::{Method, Request, StatusCode};
use serde_json::json;

use super::Shell;

#[tokio::test]
async fn update_changes_only_the_named_fields() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let config =
        async |args: &str| shell.run(&format!("$M {args} --json")).await.assert_ok().json()["config"].take();
    shell
        .ok("$M create $S --retention 30d --timestamping-mode arrival; echo a | $M append $S")
        .await;
    for (name, option, field, value) in [
        (
            "$S",
            "--storage-class standard",
            "/storage_class",
            json!("standard"),
        ),
        (
            "$S",
            "--timestamping-uncapped",
            "/timestamping/uncapped",
            json!(true),
        ),
        (
            "$S",
            "--timestamping-mode default",
            "/timestamping/mode",
            json!("client-prefer"),
        ),
        (
            "$S",
            "--delete-on-empty 1h",
            "/delete_on_empty/min_age_secs",
            json!(3600),
        ),
        ("$S", "--retention 1h", "/retention_policy/age", json!(3600)),
        (
            "$S",
            "--delete-on-empty never",
            "/delete_on_empty/min_age_secs",
            json!(0),
        ),
        ("$B", "--cipher aegis-256", "/stream_cipher", json!("aegis-256")),
        (
            "$B",
            "--create-stream-on-read",
            "/create_stream_on_read",
            json!(true),
        ),
        (
            "$B",
            "--retention 2h",
            "/default_stream_config",
            json!({"retention_policy": {"age": 7200}}),
        ),
        (
            "$B",
            "--create-stream-on-append=false",
            "/create_stream_on_append",
            json!(false),
        ),
        ("$B", "--cipher none", "/stream_cipher", json!(null)),
        ("$S", "--retention default", "/retention_policy/age", json!(7200)),
    ] {
        let mut expected = config(&format!("show {name}")).await;
        *expected.pointer_mut(field).unwrap() = value;
        assert_eq!(
            config(&format!("update {name} {option}")).await,
            expected,
            "{option}"
        );
    }
    assert!(
        !shell
            .run("$M update $S --retention infinite")
            .await
            .assert_ok()
            .says("deleted")
    );
    shell
        .refuses(&[
            ("$M update $S --json", 2, "nothing to update"),
            ("$M update $B --create-stream-on-read false", 2, "=false"),
            ("$M update $S --cipher none", 2, "only to a basin"),
            ("$M update $S --ttl 1h", 2, "fixed when"),
            ("sleep 1; $M update $S --retention 1s", 4, "pass --force"),
            (
                "$M update $B --retention 1s; $M update $S --retention default",
                4,
                "pass --force",
            ),
            ("$M update $B/typo --retention 1d", 3, "stream_not_found"),
            (
                "$M update $B/typo --storage-class standard",
                3,
                "stream_not_found",
            ),
            ("$M update typo-basin --retention 1d", 3, "basin_not_found"),
        ])
        .await;
    shell.run("$M show $S").await.assert_prints("infinite");
    assert!(
        shell
            .run("$M update $S --retention 1s --force")
            .await
            .assert_ok()
            .says("will be deleted")
    );
    assert_eq!(
        shell.ok("$M list; $M list $B").await,
        "test-basin\ntest-basin/s\n"
    );
}

#[tokio::test]
async fn typed_and_expiring_streams_work_in_both_protocols() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let script = r#"
        url=$S2_BASIN_ENDPOINT/b/$B/v1/stream
        $M create $S --content-type application/json --ttl 1h --retention 1d
        $M create $S --content-type application/json --ttl 1h --retention 1s --if-not-exists
        $M create $S --ttl 2h --if-not-exists
        echo '{"a":1}' | $M append $S; curl -fs $url/s --json '[2,3]'
        $M read $S; curl -fs $url/s
        TZ=JST-9 $M create "$B/a/b ?" --content-type text/plain --expires-at '2999-01-31 12:00'
        seq 2 | $M append "$B/a/b ?" --format text; curl -fs $url/a/b%20%3F"#;
    assert_eq!(shell.ok(script).await, "{\"a\":1}\n2\n3\n[{\"a\":1},2,3]1\n2\n");
    shell
        .run("$M show $S")
        .await
        .assert_prints("after 1h idle")
        .assert_prints(" 1d\n");
    shell
        .run("$M list $B/a --json")
        .await
        .assert_prints("2999-01-31T12:00:00Z");
    shell
        .run("$M update $S --retention default --json")
        .await
        .assert_prints("infinite");
    let ran = shell.run("$M create $B/months --ttl 3M --retention 2M").await;
    assert!(ran.says("3months idle; retention: 2months"), "{ran:?}");
    shell
        .refuses(&[
            ("echo text | $M append $S", 2, "not one JSON value"),
            (
                "$M create $S --content-type application/json --ttl 1h",
                4,
                "already exists",
            ),
            ("$M create $S --ttl 2h", 4, "already exists"),
            ("$M create $B/t --expires-at 2020-01-01", 2, "has passed"),
            ("$M create other-basin --ttl 1h", 2, "only to a stream"),
            ("$M create other-basin/s --ttl 1h", 3, "basin_not_found"),
        ])
        .await;
}

#[tokio::test]
async fn create_never_drops_an_option_silently() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    let create = "create $S --ttl 1h --retention 1d";
    let token = "$($M token issue t --ops create-stream --url $S2_ACCOUNT_ENDPOINT)";
    shell
        .run(&format!("$M {create} --token {token}"))
        .await
        .assert_fails("reconfigure-stream");
    let is_put = |request: &mut Request<_>| request.method() == Method::PUT;
    let ran = shell
        .run_with_race(create, is_put, "", Some(StatusCode::NOT_FOUND))
        .await;
    ran.assert_fails("Durable Streams");
    assert_eq!(shell.ok("$M list $B").await, "");

    let mut was_put = false;
    let follows_put = |request: &mut Request<_>| std::mem::replace(&mut was_put, is_put(request));
    let ran = shell
        .run_with_race(create, follows_put, "", Some(StatusCode::BAD_GATEWAY))
        .await;
    ran.assert_fails("failed to configure it");
    let again = format!("$M {create} --if-not-exists");
    assert!(shell.run(&again).await.assert_ok().says("millrace update"));
    shell.ok("$M update $S --retention 1d").await;
    assert!(!shell.run(&again).await.assert_ok().says("warning"));
}

#[tokio::test]
async fn a_suggested_command_reaches_the_same_server() {
    let (shell, _, _server) = Shell::start(&[]).await;
    let script = r#"
        $M create $S
        url=$S2_ACCOUNT_ENDPOINT S2_ACCOUNT_ENDPOINT=http://
        millrace() { $M "$@"; }
        for name in $B/typo other-basin/s; do eval "$($M read $name --url $url 2>&1 | cut -d'`' -f2)"; done
        $M list --url $url"#;
    assert_eq!(shell.ok(script).await, "test-basin/s\nother-basin\ntest-basin\n");
}

#[tokio::test]
async fn commands_say_which_retention_and_time_they_chose() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    for (args, said) in [
        ("create other-basin", "retention: infinite"),
        ("create other-basin/s", "retention: infinite"),
        ("update $B --retention default", "retention: 7d"),
        ("show $B", "7d (infinite for"),
        ("create $B/plain", "retention: 7d"),
        (
            "create $B/typed --content-type text/plain --json",
            "retention: infinite",
        ),
        ("create $B/watch --watch a/", "retention: 1h"),
        ("update $B --retention 30d", "retention: 30d"),
        ("create $S --ttl 1h", "retention: 30d"),
        ("update $B/watch --retention default", "retention: 1h"),
        ("update $B/typed --retention default", "retention: 30d"),
        ("create $S --if-not-exists --retention 1d", "is 30d, not 1d"),
        ("create $B --if-not-exists --retention 1d", "is 30d, not 1d"),
        ("trim $S --before 6m", "Z (6 minutes ago)"),
        (
            "token issue t --expires-in 6m --data-dir node-data",
            "(in 6 minutes)",
        ),
        ("backup create --to file://$PWD/b --data-dir node-data", ""),
        ("backup prune --from file://$PWD/b --keep 6m", "6 minutes"),
        (
            "restore --from file://$PWD/b --stream $S --as $B/t --to $S2_BASIN_ENDPOINT --to-token $S2_ACCESS_TOKEN",
            "had in the backup: 30days",
        ),
    ] {
        let ran = shell.run(&format!("$M {args}")).await.assert_ok();
        assert!(ran.says(said), "{ran:?}");
    }
}

#[tokio::test]
async fn a_copy_keeps_the_cipher_and_the_longer_retention_of_an_existing_basin() {
    let (source, target) = (Shell::start(&[]).await, Shell::start(&[]).await);
    let (source, target) = (&source.0, &target.0);
    source
        .ok("$M update $B --retention 1h; echo a | $M append $S")
        .await;
    target.ok("$M update $B --cipher aegis-256").await;
    let copy = format!("$M copy {} {} --finish", source.url, target.url);
    let ran = target.run(&copy).await.assert_ok();
    assert!(
        ran.says("it is now infinite") && ran.says("keeps its cipher"),
        "{ran:?}"
    );
    let shown = target.run("$M show $B").await;
    shown.assert_prints("aegis-256").assert_prints("infinite");
}

#[tokio::test]
async fn a_basin_with_streams_outside_the_tokens_scope_is_not_deleted() {
    let (shell, _, _server) = Shell::start(&["--auth=tokens"]).await;
    shell.ok("echo a | $M append $B/bob").await;
    let issue = "$M token issue t --streams alice/ --ops list-streams,delete-basin --data-dir node-data";
    let delete = format!("$M delete $B --token $({issue})");
    shell.refuses(&[(&delete, 4, "--recursive")]).await;
    assert_eq!(shell.ok("$M read $B/bob").await, "a\n");
}
