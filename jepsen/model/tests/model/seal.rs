//! The end of an epoch, in every order of its steps, with all rules and without each.

use millrace_model::explore::{Explored, Outcome, explore};
use millrace_model::seal::{HELD_TWICE, Rule, Rules, SealModel};

/// Far more than it takes to find what goes wrong.
const STATES_MAX: usize = 6_000_000;

fn without(rules: &[Rule], what: What) -> Explored {
    let model = SealModel {
        rules: Rules::without(rules),
        progress: what != What::Safety,
        replacement: what != What::Safety,
    };
    explore(&model, STATES_MAX)
}

/// What is looked for, and where.
#[derive(Clone, Copy, PartialEq, Eq)]
enum What {
    /// Whatever must never happen, with a zone that may be dark.
    Safety,
    /// The same and progress, with a zone that may be dark or replaced.
    All,
}

fn assert_breaks(rules: &[Rule], what: What, promise: &str) {
    match without(rules, what).outcome {
        Outcome::Broken(found) => assert_eq!(found.violation.promise, promise, "{rules:?}: {found}"),
        outcome => panic!("without {rules:?} nothing was found: {outcome:?}"),
    }
}

#[test]
#[ignore = "takes minutes"]
fn every_promise_holds_in_every_state() {
    let explored = without(&[], What::All);
    assert_eq!(explored.outcome, Outcome::Holds);
    // Fewer would mean that something cannot happen any more.
    assert!(explored.states > 1_400_000, "{} states", explored.states);
}

#[test]
fn each_rule_is_missed() {
    // These are missed only where a zone is replaced, or where an owner does not come through.
    let not_for_safety = [
        Rule::BlankIsAnother,
        Rule::BlankIsSilent,
        Rule::RequestsNameTheGen,
        Rule::AnyChunkBelongs,
        Rule::SealByCurrent,
    ];
    for rule in Rule::ALL.iter().filter(|rule| !HELD_TWICE.contains(rule)) {
        let what = if not_for_safety.contains(rule) {
            What::All
        } else {
            What::Safety
        };
        assert_breaks(&[*rule], what, rule.promise());
    }
}

#[test]
fn a_rule_that_is_held_twice_is_missed_with_the_other() {
    let others = [Rule::SealByCurrent, Rule::ActivatedByCurrent];
    for (rule, other) in HELD_TWICE.into_iter().zip(others) {
        assert_eq!(without(&[rule], What::Safety).outcome, Outcome::Holds, "{rule:?}");
        assert_breaks(&[rule, other], What::Safety, rule.promise());
    }
}
