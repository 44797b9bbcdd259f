//! The metadata log in a bucket, in every order of steps, with all rules and without each.

use millrace_model::bucket::{Bounds, BucketModel, Rule, Rules};
use millrace_model::explore::{Explored, Outcome, explore};

/// More than there are.
const STATES_MAX: usize = 3_000_000;

fn without(rules: &[Rule], bounds: Bounds) -> Explored {
    let rules = Rules::without(rules);
    explore(&BucketModel { rules, bounds }, STATES_MAX)
}

#[test]
fn nothing_acknowledged_is_lost_and_one_process_answers_at_a_time() {
    let explored = without(&[], Bounds::DEFAULT);
    assert_eq!(explored.outcome, Outcome::Holds);
    // Fewer would mean that something cannot happen any more.
    assert!(explored.states > 1_000_000, "{} states", explored.states);
}

#[test]
fn each_rule_is_missed() {
    for rule in Rule::ALL {
        match without(&[*rule], Bounds::DEFAULT).outcome {
            Outcome::Broken(found) => {
                assert_eq!(found.violation.promise, rule.promise(), "{rule:?}: {found}");
            }
            outcome => panic!("without {rule:?} nothing was found: {outcome:?}"),
        }
    }
}
