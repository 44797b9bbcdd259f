//! How a stream moves between channels, in every order of steps, with all rules and without each.

use millrace_model::explore::{Explored, Outcome, explore};
use millrace_model::moves::{Bounds, HELD_TWICE, MovesModel, Rule, Rules};

/// More than there are.
const STATES_MAX: usize = 4_000_000;

/// Looks for what must never happen, and also for states that lead nowhere if there may be some.
fn without(rules: &[Rule], bounds: Bounds) -> Explored {
    let model = MovesModel {
        rules: Rules::without(rules),
        bounds,
        progress: rules.is_empty() || rules.contains(&Rule::AskedUntilKnown),
    };
    explore(&model, STATES_MAX)
}

fn assert_breaks(rules: &[Rule], bounds: Bounds, promise: &str) {
    match without(rules, bounds).outcome {
        Outcome::Broken(found) => assert_eq!(found.violation.promise, promise, "{rules:?}: {found}"),
        outcome => panic!("without {rules:?} nothing was found: {outcome:?}"),
    }
}

#[test]
#[ignore = "takes minutes"]
fn every_promise_holds_in_every_state() {
    let explored = without(&[], Bounds::DEFAULT);
    assert_eq!(explored.outcome, Outcome::Holds);
    // Fewer would mean that something cannot happen any more.
    assert!(explored.states > 2_600_000, "{} states", explored.states);
}

#[test]
fn each_rule_is_missed() {
    for rule in Rule::ALL.iter().filter(|rule| **rule != HELD_TWICE) {
        assert_breaks(&[*rule], Bounds::DEFAULT, rule.promise());
    }
}

#[test]
#[ignore = "takes minutes"]
fn a_rule_that_is_held_twice_is_missed_with_the_other() {
    assert_eq!(without(&[HELD_TWICE], Bounds::DEFAULT).outcome, Outcome::Holds);
    let both = [HELD_TWICE, Rule::MarkedIsNotOpened];
    assert_breaks(&both, Bounds::DEFAULT, HELD_TWICE.promise());
}

/// While owners live, either rule is enough to keep a name until nobody answers for it.
#[test]
fn a_stream_that_is_deleted_may_move_if_nobody_opens_it() {
    let bounds = Bounds {
        ends: 0,
        ..Bounds::DEFAULT
    };
    assert_eq!(
        without(&[Rule::MarkedIsNotOpened], bounds).outcome,
        Outcome::Holds
    );
    assert_breaks(&[Rule::MarkedIsNotOpened, Rule::MarkedStays], bounds, "P2");
}
