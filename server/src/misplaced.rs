//! Refuses to create a new node one directory above or below existing data. Its streams would begin again at 0.

use std::path::Path;

use anyhow::ensure;

use crate::lite_layout::{OWN_DIRECTORY, has_s2_lite_data};

/// A node has run in this directory, even one that keeps no metadata there.
fn was_used(data_dir: &Path) -> bool {
    data_dir.join("lock").exists()
}

fn holds_a_node(data_dir: &Path) -> bool {
    was_used(data_dir) && data_dir.join("meta").is_dir()
}

/// For a directory given as `--data-dir`.
pub fn check_data_dir(data_dir: &Path) -> anyhow::Result<()> {
    if was_used(data_dir) {
        return Ok(());
    }
    let below = data_dir.join(OWN_DIRECTORY);
    ensure!(
        !holds_a_node(&below),
        "{data_dir:?} is not a data directory, but {below:?} is: pass that as --data-dir, or run `millrace \
         lite --local-root {data_dir:?}`. For a new node, choose another directory"
    );
    ensure!(
        !has_s2_lite_data(data_dir),
        "{data_dir:?} holds data of `s2 lite`, which Millrace cannot read: `millrace lite --local-root \
         {data_dir:?}` prints how to copy it. For a new node, choose another directory"
    );
    Ok(())
}

/// For the data directory that `millrace lite` has derived from `--local-root`.
pub fn check_local_root(data_dir: &Path) -> anyhow::Result<()> {
    let Some(root) = data_dir.parent().filter(|_| !was_used(data_dir)) else {
        return Ok(());
    };
    ensure!(
        !holds_a_node(root),
        "{root:?} is itself a node's data directory, and `millrace lite` would create a second one in it: \
         remove the final /{OWN_DIRECTORY} from --local-root or --path, or run `millrace server --data-dir \
         {root:?}`"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn make_node(data_dir: &Path) {
        fs::create_dir_all(data_dir.join("meta")).unwrap();
        fs::write(data_dir.join("lock"), "").unwrap();
    }

    #[test]
    fn only_a_new_node_is_refused_next_to_other_data() {
        let dir = tempfile::tempdir().unwrap();
        let (root, own) = (dir.path(), dir.path().join("millrace"));
        let refusal = |checked: anyhow::Result<()>| checked.unwrap_err().to_string();
        check_data_dir(root).unwrap();

        fs::create_dir(root.join("manifest")).unwrap();
        fs::write(root.join("manifest/00000000000000000001.manifest"), "").unwrap();
        assert!(refusal(check_data_dir(root)).contains("data of `s2 lite`"));
        check_local_root(&own).unwrap();

        make_node(&own);
        assert!(refusal(check_data_dir(root)).contains("pass that as --data-dir"));
        assert!(refusal(check_local_root(&own.join("millrace"))).contains("second one"));
        check_data_dir(&own).unwrap();

        make_node(root);
        check_data_dir(root).unwrap();
        check_local_root(&own).unwrap();
    }
}
