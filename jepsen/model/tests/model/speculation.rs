//! The speculative move, in every order of steps, with all rules and without each.

use millrace_model::explore::{Explored, Outcome, explore};
use millrace_model::speculation::{Bounds, Rule, Rules, SpeculationModel};

/// More than there are.
const STATES_MAX: usize = 4_000_000;

fn without(rules: &[Rule]) -> Explored {
    let model = SpeculationModel {
        rules: Rules::without(rules),
        bounds: Bounds::DEFAULT,
    };
    explore(&model, STATES_MAX)
}

#[test]
fn every_promise_holds_in_every_state() {
    let explored = without(&[]);
    assert_eq!(explored.outcome, Outcome::Holds);
    // Fewer would mean that something cannot happen any more.
    assert!(explored.states > 1_000_000, "{} states", explored.states);
}

#[test]
fn each_rule_is_needed() {
    for rule in Rule::ALL {
        match without(&[*rule]).outcome {
            Outcome::Broken(found) => {
                assert_eq!(found.violation.promise, rule.promise(), "{rule:?}: {found}");
            }
            outcome => panic!("without {rule:?} nothing was found: {outcome:?}"),
        }
    }
}
