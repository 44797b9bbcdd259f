//! A node that runs but is not fit for a role does not get it, and the status says so.

use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use millrace_api::id::NodeId;
use millrace_client::{AppendSessionOptions, Batch, Client, ReadOptions};
use millrace_server_node::config::{Role, Settings};
use millrace_wal::fault::Cut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

use crate::access_tokens::tokens;
use crate::cell::{Cell, env, eventually, free_ports, http_get, stream};

/// Whether the command succeeded, and all that it printed.
async fn operate(cell: &Cell, args: &[&str]) -> (bool, String) {
    let output = cell.command(0, &[&["cluster"], args].concat()).await;
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), said)
}

/// Runs `meanwhile` while the third node starts without its store.
async fn start_slowly<T>(
    cell: &mut Cell,
    change: fn(Settings) -> Settings,
    meanwhile: impl AsyncFnOnce(SocketAddr) -> T,
) -> T {
    let ports = free_ports(1);
    let http = SocketAddr::from(([127, 0, 0, 1], ports[0]));
    cell.stop(2).await;
    cell.configure(2, move |settings| Settings {
        http_addr: Some(http),
        ..change(settings)
    });
    let store = cell.faults(2).clone();
    store.cut(Cut::Refusing);
    let meanwhile = async {
        eventually("its port is open", async || {
            env().network.connect(&http.to_string()).await.is_ok()
        })
        .await;
        let result = meanwhile(http).await;
        assert_eq!(http_get(http, "/livez", None).await.0, 200);
        assert_eq!(http_get(http, "/health", None).await.0, 503);
        store.heal();
        result
    };
    tokio::join!(cell.restart(2), meanwhile).1
}

#[tokio::test]
async fn a_node_that_waits_for_its_store_passes_requests_on_and_takes_its_sessions_over() {
    let mut cell = Cell::start().await;
    cell.create(0, &stream("s")).await;
    let basin = cell.basin.to_string();
    let (appends, mut batches) = start_slowly(
        &mut cell,
        |it| it,
        async |http| {
            let (status, listed) = http_get(http, "/v1/basins", None).await;
            assert!(status == 200 && listed.contains(&basin), "{status} {listed}");
            // A handler's error must not become "not applied".
            let (status, refusal) = http_get(http, "/v1/basins/no-such-basin", None).await;
            assert!(
                status == 404 && refusal.contains("basin_not_found"),
                "{status} {refusal}"
            );
            let client = Client::builder()
                .endpoints([format!("http://{http}")])
                .build()
                .unwrap();
            let stream = client.basin(&basin).unwrap().stream("s").unwrap();
            let appends = stream.append_session(AppendSessionOptions::default()).unwrap();
            let mut batches = stream.read_session(ReadOptions::from_seq_num(0));
            appends
                .submit(Batch::new(["first"]).unwrap())
                .await
                .unwrap()
                .await
                .unwrap();
            batches.next().await.unwrap().unwrap();
            (appends, batches)
        },
    )
    .await;
    let ended_sessions = async || {
        let (_, metrics) = http_get(cell.http(2), "/metrics", None).await;
        let is_ended = |it: &&str| {
            it.starts_with("millrace_requests_total{") && it.contains("_session") && !it.ends_with(" 0")
        };
        metrics.lines().filter(is_ended).count() >= 2
    };
    let second = async {
        eventually("both sessions have ended", ended_sessions).await;
        appends
            .submit(Batch::new(["second"]).unwrap())
            .await
            .unwrap()
            .await
            .unwrap();
    };
    tokio::join!(batches.next(), second).0.unwrap().unwrap();
    assert_eq!(cell.bodies(0, &stream("s")).await, ["first", "second"]);
    drop((appends, batches));
    cell.stop_all().await;
}

#[tokio::test]
async fn a_starting_node_that_requires_tokens_lets_no_request_in_without_one() {
    let mut cell = Cell::start_at_minimum_version().await;
    // So that the others do not learn of the setting.
    cell.wire.deafen(cell.cluster_addrs()[2]);
    let wire = cell.wire.clone();
    start_slowly(&mut cell, tokens, async |http| {
        let answered = tokio::time::timeout(Duration::from_secs(3), http_get(http, "/v1/basins", None)).await;
        assert!(!matches!(answered, Ok((200, _))));
        wire.heal();
    })
    .await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_gets_no_leadership_and_gives_up_one_that_it_has_won() {
    let cell = Cell::start().await;
    let leader = cell.leader().await;
    let [drained, fit] = match leader {
        0 => [1, 2],
        1 => [0, 2],
        _ => [0, 1],
    };
    cell.node(drained).lifecycle().set_cordoned(true);
    sleep(Duration::from_secs(5)).await;
    cell.meta(leader).hand_over().await.unwrap();
    assert_eq!(cell.leader().await, fit);
    let transfer = async || cell.meta(fit).transfer_leader(NodeId(drained as u64 + 1)).await;
    eventually("it leads", transfer).await;
    eventually("it hands over", async || cell.leader().await != drained).await;
    cell.stop_all().await;
}

#[tokio::test]
async fn the_status_waits_until_its_deadline_while_a_restart_would_leave_only_drained_nodes() {
    let cell = Cell::start().await;
    for node in ["2", "3"] {
        cell.admin(&["drain", node]).await;
    }
    let (is_ok, said) = operate(&cell, &["transfer-leader", "2"]).await;
    assert!(!is_ok && said.contains("node 2 is drained"), "{said}");
    let (is_ok, said) = operate(&cell, &["status", "--wait", "--timeout", "3s"]).await;
    assert!(
        !is_ok && said.contains("degraded: a restart of node 1 would leave only drained nodes"),
        "{said}"
    );
    let ((is_ok, said), _) = tokio::join!(
        operate(&cell, &["status", "--wait"]),
        cell.admin(&["resume", "2"])
    );
    assert!(is_ok && said.contains("healthy: node 3 is drained"), "{said}");
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_gets_no_channel_before_a_voter_has_reached_its_forward_port() {
    let mut cell = Cell::start().await;
    // Its own cluster port, and another node's.
    for wrong in [cell.cluster_addrs()[2], cell.settings().forward_addr.unwrap()] {
        cell.stop(2).await;
        cell.configure(2, move |settings| Settings {
            forward_advertise: Some(wrong.to_string()),
            ..settings
        });
        cell.restart(2).await;
        while !cell.running(2).has_condition("unreachable") {
            sleep(Duration::from_millis(100)).await;
            assert!(cell.running(2).channels.owned().is_empty());
            let conditions = cell.node(2).lifecycle().conditions();
            assert!(
                conditions
                    .iter()
                    .any(|it| ["forward_blocked", "unreachable"].contains(&it.rule.name))
            );
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_wrong_cluster_address_is_not_recorded() {
    let mut cell = Cell::start().await;
    let (node, wrong) = ((cell.leader().await + 1) % 3, free_ports(1));
    let recorded = |cell: &Cell| cell.meta((node + 1) % 3).members();
    let (before, wrong) = (recorded(&cell), format!("127.0.0.1:{}", wrong[0]));
    cell.stop(node).await;
    cell.configure(node, move |settings| Settings {
        cluster_advertise: Some(wrong.clone()),
        ..settings
    });
    let started = tokio::time::timeout(Duration::from_secs(10), cell.restart(node)).await;
    assert!(started.is_err(), "it serves");
    assert_eq!(recorded(&cell), before);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_forward_port_that_one_voter_cannot_reach_is_reported() {
    let cell = Cell::start().await;
    let leader = cell.leader().await;
    let (from, to) = ((leader + 1) % 3, (leader + 2) % 3);
    cell.wire.cut(from, to);
    eventually("it is reported", async || {
        cell.running(from).has_condition("forward_blocked")
    })
    .await;
    cell.wire.heal();
    eventually("it has ended", async || {
        !cell.running(from).has_condition("forward_blocked")
    })
    .await;
    cell.stop_all().await;
}

#[tokio::test]
async fn a_node_that_is_not_ready_closes_its_connections() {
    let cell = Cell::start().await;
    let mut connection = env().network.connect(&cell.http(2).to_string()).await.unwrap();
    cell.wire.isolate(2);
    let mut response = [0; 1024];
    let is_closed = async || {
        let sent = connection
            .write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await;
        sent.is_err() || !matches!(connection.read(&mut response).await, Ok(1..))
    };
    eventually("it closes a connection that is in use", is_closed).await;
    assert_eq!(http_get(cell.http(2), "/readyz", None).await.0, 503);
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test]
async fn the_status_names_each_setting_that_must_be_the_same_and_is_not() {
    let mut cell = Cell::start().await;
    cell.finalize().await;
    cell.stop(2).await;
    cell.configure(2, |settings| Settings {
        location: Some("elsewhere".into()),
        election_timeout: Some(Duration::from_millis(1100)),
        ..settings
    });
    cell.restart(2).await;
    let mut guest = cell.guest(Role::Frontend);
    guest.settings.home_grace = Some(Duration::from_secs(7200));
    let frontend = guest.start().await.unwrap();
    let named = [
        "location (",
        "election-timeout (1s on node 1",
        "lease-ttl (2s on node 1",
        "home-grace (1day on node 1",
    ];
    eventually("all are named", async || {
        let (is_ok, said) = operate(&cell, &["status"]).await;
        if is_ok && named.iter().all(|it| said.contains(it)) {
            Ok(())
        } else {
            Err(said)
        }
    })
    .await;
    frontend.stop().await;
    cell.stop_all().await;
}
