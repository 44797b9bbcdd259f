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

    at(&home, &["token", "issue", "first"]).await.assert_ok();
    member.stop().await?;
    let revoked = at(&home, &["token", "revoke", "first"]).await.assert_ok();
    assert!(revoked.says("may still work in eu"), "{revoked:?}");
    Ok(())
}
