//! Operator commands find the nodes of `millrace dev`.

use millrace_jepsen::live::process::Process;

use super::Shell;
use crate::support::Scratch;

/// Starts `dev` in the shell's directory, on a loopback address that no other test uses.
async fn start(args: &str, last_line: &str) -> (Shell, Process) {
    start_with("", args, last_line).await
}

async fn start_with(variables: &str, args: &str, last_line: &str) -> (Shell, Process) {
    let shell = Shell {
        scratch: Scratch::new("dev").unwrap(),
        url: String::new(),
        has_http1_proxy: false,
        proxy_name: "test",
    };
    shell.ok("printf %040d 7 > token").await;
    let mut command = shell.command(&format!("{variables} exec $M dev {args}"));
    let mut process = Process::spawn(&mut command, &shell.scratch.path().join("log")).unwrap();
    process.logged(last_line).await.unwrap();
    (shell, process)
}

const PRELUDE: &str = r#"
    unset S2_ACCESS_TOKEN; millrace() { $M "$@"; }
    eval "$(grep '^  export [SM]' log)""#;
const WITH_SOCKET: &str = r#"
    $M token list; $M location list; $M top streams; $M storage verify; $M health $S2_ACCOUNT_ENDPOINT
    $M usage --data-dir millrace-data; $M backup create --to file://$PWD/backups"#;

#[tokio::test]
async fn commands_find_a_cluster_also_after_a_kill() {
    let (shell, mut dev) = start(
        "--nodes 3 --auth tokens --root-token-file token --http-addr 127.0.63.1:18080",
        "Ctrl-C",
    )
    .await;
    let script = format!(
        r#"{PRELUDE}
        until $M cluster status; do [ $SECONDS -lt 50 ]; sleep 0.2; done
        $M cluster nodes --data-dir millrace-data/node-2
        {WITH_SOCKET}
        kill -9 $(cat millrace-data/node-1.pid)
        until $M token list; do [ $SECONDS -lt 50 ]; sleep 0.2; done
        status=$(grep 'cluster status' log); cd /; eval "$status" > $OLDPWD/status || true"#
    );
    let ran = shell.run(&script).await;
    dev.terminate().await.unwrap();
    ran.assert_ok();
    shell.ok("grep -i node status").await;
}

#[tokio::test]
async fn the_nodes_of_a_cluster_stop_when_dev_is_killed() {
    let (shell, mut dev) = start("--nodes 2 --http-addr 127.0.63.8:18080", "Ctrl-C").await;
    shell
        .ok("until cat millrace-data/node-{1,2}.pid > pids; do [ $SECONDS -lt 50 ]; sleep 0.1; done")
        .await;
    dev.kill().await.unwrap();
    let unlocked =
        "for n in 1 2; do flock -w 40 millrace-data/node-$n/lock true || { kill $(cat pids); exit 1; }; done";
    shell.ok(unlocked).await;
}

#[tokio::test]
async fn commands_find_the_home_of_several_locations_and_say_so() {
    let (shell, mut dev) = start(
        "--locations us,eu --auth tokens --root-token-file token --http-addr 127.0.63.2:18080",
        "are joined",
    )
    .await;
    let ran = shell
        .run(&format!("{PRELUDE}; $M cluster status {WITH_SOCKET}"))
        .await;
    dev.terminate().await.unwrap();
    assert!(ran.assert_prints("eu").says("location-us;"));
}

#[tokio::test]
async fn commands_find_a_node_in_memory_by_the_exported_url() {
    let (shell, _dev) = start("--ephemeral --tls-self < <(tail -f /dev/null --pid $$)", "Ctrl-C").await;
    let ran = shell
        .run(&format!(
            "{PRELUDE}; $M location list; $M health --insecure $S2_ACCOUNT_ENDPOINT"
        ))
        .await;
    ran.assert_prints("healthy");
    let ran = shell.run(&format!("{PRELUDE}; $M storage verify")).await;
    ran.assert_fails("cannot reach `dev --ephemeral`");
    let ran = shell
        .run(&format!("{PRELUDE}; unset MILLRACE_EPHEMERAL_URL; $M token list"))
        .await;
    assert!(
        ran.says("no node is running"),
        "S2's endpoint may be another server"
    );
}

#[tokio::test]
async fn a_single_node_takes_auth_from_the_environment() {
    let args = "--http-addr 127.0.63.9:18080";
    let (shell, mut dev) = start_with("MILLRACE_AUTH=tokens", args, "Ctrl-C").await;
    let ran = shell
        .run("curl -s -o /dev/null -w %{http_code} http://127.0.63.9:18080/v1/basins")
        .await;
    dev.terminate().await.unwrap();
    ran.assert_prints("401");
    let misspelled = format!("MILLRACE_AUTH=token timeout 60 $M dev {args}");
    shell.run(&misspelled).await.assert_fails("`tokens` or `none`");
}
