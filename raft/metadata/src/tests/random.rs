//! Random sequences of commands keep the invariants.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::command::*;
use crate::state::table::*;
use crate::testing::harness::*;
use crate::testing::random::{all, commands, run_checked, steer};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn no_sequence_of_commands_breaks_an_invariant(commands in commands(120)) {
        run_checked(&mut Model::default(), commands);
    }
}

/// The generator is worth nothing if it never gets anywhere.
#[test]
fn random_commands_reach_deep_states() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let mut accepted: BTreeMap<&'static str, u32> = BTreeMap::new();
    let (mut flushed, mut dropped, mut replaced, mut packed, mut unpacked) = (0, 0, 0, 0, 0);
    for _ in 0..160 {
        let mut model = Model::default();
        for command in commands(120).new_tree(&mut runner).unwrap().current() {
            let name = command.name();
            let command = steer(&mut model, command);
            let segments = all::<Segments>(&model.state).len();
            let answer = model.run(command);
            *accepted.entry(name).or_default() += u32::from(answer.is_ok());
            match answer {
                Ok(Response::Flushed(_)) => flushed += all::<Segments>(&model.state).len() - segments,
                Ok(Response::SegmentsDropped(step)) => dropped += step.dropped,
                Ok(Response::Merged(merged)) => replaced += merged.replaced,
                Ok(Response::ChainPacked(step)) => packed += step.segments,
                Ok(Response::ChainUnpacked(step)) => unpacked += step.segments,
                _ => {}
            }
        }
    }
    // The commands of an account need two states, and have a generator in `account`.
    assert_eq!(accepted.len(), 88, "every command was tried: {accepted:?}");
    assert!(
        accepted.values().all(|count| *count > 0),
        "every command was accepted: {accepted:?}"
    );
    assert!(
        flushed > 100 && dropped > 20 && replaced > 20 && packed > 20 && unpacked > 10,
        "{flushed} segments came, {dropped} went, {replaced} were merged, {packed} packed, {unpacked} unpacked"
    );
}
