//! The stream index under random commands.

use proptest::prelude::*;

use crate::command::*;
use crate::testing::harness::Model;
use crate::testing::random::{command, steer, world};
use crate::testing::random_index::check;
use crate::version::{VERSION_MAX, Version};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_index_equals_a_walk_across_an_upgrade_and_a_partial_migration(
        earlier in 1..=VERSION_MAX.0,
        before in proptest::collection::vec(command(), 0..40),
        first_limit in 0u32..3,
        after in proptest::collection::vec(command(), 0..100),
    ) {
        let mut model = Model::at(Version(earlier));
        let upgrade: Vec<Command> = vec![
            SetVersion { version: Version(3) }.into(),
            IndexStreams { limit: first_limit }.into(),
        ];
        for command in [world(), before, upgrade, after].concat() {
            let command = steer(&mut model, command);
            let _ = model.run(command);
            check(&model.state);
        }
        while !model.view().is_indexed().unwrap() {
            model.ok(IndexStreams { limit: 1 });
            check(&model.state);
        }
    }
}
