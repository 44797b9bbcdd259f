//! Who may answer for a channel, in every order of steps, with all rules and without each.

use millrace_model::explore::{Explored, Outcome, explore};
use millrace_model::lease::{LeaseModel, Rule, Rules};

/// More than there are.
const STATES_MAX: usize = 4_000_000;

fn without(rules: &[Rule]) -> Explored {
    let rules = Rules::without(rules);
    explore(&LeaseModel { rules }, STATES_MAX)
}

#[test]
fn one_owner_answers_at_a_time() {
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
