//! Edits of a state outside the log.

use millrace_api::config::RetentionPolicy;
use millrace_metadata::apply::rewrite::close_streams;
use millrace_metadata::query::IndexVerdict;

use crate::offline::{Cursor, Draft};
use crate::testing::index::{configure, due, indexed};

#[test]
fn an_edit_outside_the_log_keeps_the_index_current() {
    let mut model = indexed(0);
    configure(&mut model, "s1", RetentionPolicy::Infinite, 1);
    let draft = Draft::in_memory().unwrap();
    for (family, rows) in Cursor::default().next_part(&model.state, 1 << 20).unwrap() {
        let rows = rows.into_iter().map(|(key, row)| ((family, key), Some(row)));
        draft.commit(rows.collect()).unwrap();
    }
    let state = draft.reader();
    assert!(state.due_streams(u64::MAX, None, 0).unwrap().is_empty());
    assert!(draft.edit(|txn| close_streams(txn, 9000)).unwrap());
    assert_eq!(state.due_streams(u64::MAX, None, 0).unwrap(), [due(7000, 1)]);
    assert_eq!(state.check_index().unwrap(), IndexVerdict::Right);
}
