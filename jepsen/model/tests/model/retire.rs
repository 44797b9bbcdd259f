//! The retirement of a channel, in every order of steps, with all rules and without each.

use millrace_model::explore::{Explored, Outcome, explore};
use millrace_model::retire::{RetireModel, Rule, Rules};

/// More than there are.
const STATES_MAX: usize = 2_500_000;

fn without(rules: &[Rule]) -> Explored {
    let rules = Rules::without(rules);
    explore(&RetireModel { rules }, STATES_MAX)
}

#[test]
fn a_channel_retires_and_leaves_nothing_behind() {
    let explored = without(&[]);
    assert_eq!(explored.outcome, Outcome::Holds);
    // Fewer would mean that something cannot happen any more.
    assert!(explored.states > 1_000_000, "{} states", explored.states);
}

#[test]
fn each_rule_is_missed() {
    for rule in Rule::ALL {
        match without(&[*rule]).outcome {
            Outcome::Broken(found) => {
                assert_eq!(found.violation.promise, rule.promise(), "{rule:?}: {found}");
            }
            outcome => panic!("without {rule:?} nothing was found: {outcome:?}"),
        }
    }
}
