//! The commands tell an operator when another location is not as asked.

use anyhow::Result;

use crate::support::{Node, Ran, Scratch, Server, millrace, run};

const ROOT: &str = "a-root-token-that-is-long-enough-for-the-server";

async fn at(server: &Server, args: &[&str]) -> Ran {
    run(millrace(args)
        .args(["--url", server.url()])
        .env("S2_ACCESS_TOKEN", ROOT))
    .await
}

#[tokio::test]
async fn commands_name_a_basins_other_location_and_a_pending_revocation() -> Result<()> {
    let scratch = Scratch::new("locations")?;
    let token = scratch.path().join("root-token");
    std::fs::write(&token, ROOT)?;
    let start = async |name| {
        let node = Node::local(scratch.path(), name).with([
            "--location",
            name,
            "--auth",
            "tokens",
            "--root-token-file",
        ]);
        node.with([&token]).start().await
    };
    let (home, member) = (start("us").await?, start("eu").await?);
    let add = ["location", "add", "eu", member.url(), "--home-url", home.url()];
    let code = at(&home, &add).await.assert_ok().stdout;
    at(&member, &["location", "join", code.trim(), "--yes"])
        .await
        .assert_ok();

    let create = |location| ["create", "eu-orders", "--if-not-exists", "--location", location];
    at(&home, &create("eu")).await.assert_ok();
    at(&home, &create("eu")).await.assert_ok();
    at(&member, &create("us"))
        .await
        .assert_fails("exists in location \"eu\"");

    let at_data_dir = async |name, args| {
        run(millrace(args)
            .arg("--data-dir")
            .arg(scratch.path().join(format!("{name}-data"))))
        .await
    };
    let backup = format!("file://{}", scratch.path().join("backup").display());
    let store = format!("file://{}", scratch.path().join("eu-store").display());
    let offline = ["storage", "verify", "--store", &store];
    let commands: [&[&str]; 3] = [
        &["storage", "verify"],
        &["top", "basins"],
        &["backup", "create", "--to", &backup],
    ];
    for command in commands {
        let ran = at_data_dir("us", command).await.assert_ok();
        assert!(
            ran.says("covers only location us; run it separately in eu"),
            "{ran:?}"
        );
    }
    at_data_dir("us", &["cluster", "streams", "eu-orders"])
        .await
        .assert_fails("the basin is in location eu");

    at(&home, &["token", "issue", "first"]).await.assert_ok();
    member.stop().await?;
    let stopped = at_data_dir("eu", &offline).await.assert_ok();
    assert!(stopped.says("covers only location eu"), "{stopped:?}");
    let revoked = at(&home, &["token", "revoke", "first"]).await.assert_ok();
    assert!(revoked.says("may still work in eu"), "{revoked:?}");
    Ok(())
}
