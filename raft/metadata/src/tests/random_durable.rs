//! Random sequences of Durable Streams commands.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use crate::command::*;
use crate::state::table::ReplacedStreams;
use crate::testing::durable::{begin_fork, finish};
use crate::testing::harness::*;
use crate::testing::random::{self, all_behind, basin};
use crate::testing::random_durable::{commands, id};
use crate::version::VERSION_MAX;

/// The general mix seldom builds chains of forks.
#[test]
fn frequent_forks_and_deletions_break_no_invariant() {
    let command = prop_oneof![
        10 => commands(),
        2 => "s[0-5]".prop_map(|name| DeleteStream { basin: basin(0), ..delete_stream(&name) }.into()),
        3 => id().prop_map(|stream| PurgeStream { stream }.into()),
        2 => crate::testing::churn::commands(),
        3 => random::command(),
    ];
    let (commands, mut runner) = (
        proptest::collection::vec(command, 80),
        TestRunner::deterministic(),
    );
    let (mut replaced, mut kept_forks) = (0, 0);
    for _ in 0..12 {
        let mut model = Model::at(VERSION_MAX);
        model.ok(IndexStreams { limit: 0 });
        for command in random::world() {
            model.run(command).unwrap();
        }
        // A chain of forks from stream 3.
        for id in 4..7 {
            let mut fork = begin_fork(&format!("s{}", id - 1), id);
            fork.create.basin = basin(0);
            model.ok(fork);
            model.ok(finish(id, id - 1, 0));
        }
        for some in commands.new_tree(&mut runner).unwrap().current().chunks(10) {
            let seen = random::run_checked(&mut model, some.to_vec());
            replaced += all_behind::<ReplacedStreams>(&model.state, ReplacedStreams::PREFIX).len();
            let deleted = seen.streams.values().filter(|it| it.deletion.is_some());
            kept_forks += deleted.filter(|it| it.fork_of.is_some()).count();
        }
    }
    assert!(
        replaced > 0 && kept_forks > 0,
        "{replaced} replaced, {kept_forks} deleted forks with forks"
    );
}
