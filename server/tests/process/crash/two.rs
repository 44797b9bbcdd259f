//! Two processes on the same data, or on the same store: at most one of them acknowledges.

use anyhow::Result;
use millrace_testkit::wait::eventually;

use crate::support::{Node, Scratch, Writer, copy_dir};

/// Starts `owner`, and then the node that `other` makes, which must be refused without disturbing it. Returns the refusal.
async fn refused_beside(owner: &Node, other: impl FnOnce() -> Result<Node>) -> Result<String> {
    let server = owner.start().await?;
    let api = server.api();
    api.write("before").await?;
    let said = other()?.refusal().await?;
    api.append("s", "after").await?;
    assert_eq!(api.bodies("s").await?, ["before", "after"]);
    Ok(said)
}

#[tokio::test]
async fn second_process_on_same_data_is_refused() -> Result<()> {
    let scratch = Scratch::new("two")?;
    let node = Node::local(scratch.path(), "node");
    let second = Node {
        log: scratch.path().join("second.log"),
        ..node.clone()
    };
    let said = refused_beside(&node, || Ok(second)).await?;
    let dir = node.data_dir.display().to_string();
    assert!(said.contains(&dir) && said.contains("another process"), "{said}");
    Ok(())
}

/// The log of a local store is locked.
#[tokio::test]
async fn copy_of_the_data_in_use_is_refused_on_a_local_store() -> Result<()> {
    let scratch = Scratch::new("locked")?;
    let original = Node::local(scratch.path(), "original");
    let copy = Node::on_store(scratch.path(), "copy", original.store.clone());
    let copied = || copy_dir(&original.data_dir, &copy.data_dir).map(|()| copy.clone());
    let said = refused_beside(&original, copied).await?;
    assert!(said.contains("another process"), "{said}");
    Ok(())
}

/// With metadata of its own a process knows nothing of what the bucket holds: it must not write into it.
#[tokio::test]
async fn fresh_data_on_a_used_bucket_is_refused() -> Result<()> {
    let scratch = Scratch::new("fresh")?;
    let owner = Node::local(scratch.path(), "owner");
    let fresh = Node::on_store(scratch.path(), "fresh", owner.store.clone());
    refused_beside(&owner, || Ok(fresh)).await.map(drop)
}

/// Nothing has been deleted since the copy was made: it is as good as the original but for what is newer in metadata.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_the_data_in_use_fences_the_older_process() -> Result<()> {
    let scratch = Scratch::new("copy")?;
    let mut older = Node::local(scratch.path(), "older");
    // Chunks are files, as in a bucket.
    older.store += "?shape=0,0";
    let newer = Node::on_store(scratch.path(), "newer", older.store.clone());
    let first = older.start().await?;
    let on_first = first.api();
    on_first.write("before the copy").await?;
    // Its metadata do not change meanwhile.
    copy_dir(&older.data_dir, &newer.data_dir)?;

    // The older process writes on while the newer one takes over: that is when it could go wrong.
    let writer = Writer::start("s", [first.api()]);
    writer.progress(1).await;
    let second = newer.start().await?;
    let on_second = second.api();
    let taken_over = on_second.append("s", "taken over").await?;
    let acked = writer.stop().await;
    for _ in 0..20 {
        assert_eq!(on_first.try_append("s", "too late").await, None);
    }

    acked.assert_held_by(&on_second).await;
    let held = on_second.bodies("s").await?;
    assert_eq!(
        [&held[0], &held[taken_over as usize]],
        ["before the copy", "taken over"]
    );
    assert!(!held.iter().any(|body| body == "too late"), "{held:?}");
    let says_so = async || first.output().to_lowercase().contains("fenced");
    eventually("the older process says that it is fenced", says_so).await;
    on_second.append("s", "and on").await.map(drop)
}

#[tokio::test]
async fn of_copies_of_the_data_the_first_that_starts_goes_on_and_the_others_are_refused() -> Result<()> {
    let scratch = Scratch::new("moved")?;
    let original = Node::local(scratch.path(), "original");
    let moved = Node::on_store(scratch.path(), "moved", original.store.clone());
    let server = original.start().await?;
    server.api().write("before").await?;
    server.kill().await?;
    copy_dir(&original.data_dir, &moved.data_dir)?;
    let server = moved.start().await?;
    server.api().write("after").await?;
    server.kill().await?;

    for _ in 0..2 {
        let (said, dir) = (original.refusal().await?, original.data_dir.display().to_string());
        assert!(said.contains(&dir) && said.contains("stale copy"), "{said}");
    }
    original.storage(&["sweep"]).await.assert_fails("stale copy");
    let server = moved.start().await?;
    assert_eq!(server.api().bodies("s").await?, ["before", "after"]);
    Ok(())
}
