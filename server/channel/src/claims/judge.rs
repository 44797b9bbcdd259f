//! Decides by the newest claims in the stores whether a data directory is an old copy.

use std::collections::BTreeMap;

use millrace_api::id::Incarnation;
use millrace_wal::Claim;

/// What the newest claims say of a directory.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No newer directory has claimed the stores. `number` is the highest claim so far, 0 without one. `incarnations` are the
    /// incarnations of this directory that made it, one for each store that has it.
    Newest {
        number: u64,
        incarnations: Vec<Incarnation>,
    },
    /// Another directory has claimed the stores since, and this one does not know of it.
    OldCopy,
    /// It depends on stores that have not answered.
    Unclear,
}

/// `newest` has the newest claim of each store that has answered, out of `stores`. A claim counts if `quorum` of them
/// have it. If fewer have another directory's claim, it is of a start that failed.
pub fn judge(
    newest: &[Option<Claim>],
    stores: usize,
    quorum: usize,
    knows: impl Fn(Incarnation) -> bool,
) -> Verdict {
    let silent = stores - newest.len();
    if silent >= quorum {
        return Verdict::Unclear;
    }
    let number = newest
        .iter()
        .flatten()
        .map(|claim| claim.number)
        .max()
        .unwrap_or(0);
    let highest = newest.iter().flatten().filter(|claim| claim.number == number);
    let (incarnations, others): (Vec<_>, Vec<_>) = highest
        .map(|claim| claim.incarnation)
        .partition(|incarnation| knows(*incarnation));
    let mut counts = BTreeMap::new();
    for other in others {
        *counts.entry(other.0).or_insert(0) += 1;
    }
    match counts.into_values().max() {
        Some(most) if most >= quorum => Verdict::OldCopy,
        Some(most) if most + silent >= quorum => Verdict::Unclear,
        _ => Verdict::Newest { number, incarnations },
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;

    use super::*;

    const OWN: u128 = 1;
    const OTHER: u128 = 2;

    fn claim(number: u64, incarnation: u128) -> Option<Claim> {
        Some(Claim {
            node: NodeId(1),
            number,
            incarnation: Incarnation(incarnation),
        })
    }

    fn verdict(newest: &[Option<Claim>], stores: usize, quorum: usize) -> Verdict {
        judge(newest, stores, quorum, |incarnation| incarnation.0 == OWN)
    }

    fn newest(number: u64, own: usize) -> Verdict {
        Verdict::Newest {
            number,
            incarnations: vec![Incarnation(OWN); own],
        }
    }

    #[test]
    fn one_store_decides_by_its_newest_claim() {
        assert_eq!(verdict(&[None], 1, 1), newest(0, 0));
        assert_eq!(verdict(&[claim(7, OWN)], 1, 1), newest(7, 1));
        assert_eq!(verdict(&[claim(7, OTHER)], 1, 1), Verdict::OldCopy);
        assert_eq!(verdict(&[], 1, 1), Verdict::Unclear);
    }

    #[test]
    fn of_three_stores_two_decide() {
        let of_three = |seen: &[Option<Claim>]| verdict(seen, 3, 2);
        assert_eq!(of_three(&[claim(7, OWN)]), Verdict::Unclear);
        assert_eq!(of_three(&[claim(7, OWN), None]), newest(7, 1));
        assert_eq!(
            of_three(&[claim(7, OWN), claim(7, OWN), claim(3, OTHER)]),
            newest(7, 2)
        );
        assert_eq!(
            of_three(&[claim(7, OWN), claim(8, OTHER), claim(8, OTHER)]),
            Verdict::OldCopy
        );
        assert_eq!(
            of_three(&[claim(7, OWN), claim(8, OTHER)]),
            Verdict::Unclear,
            "the third may have it"
        );
        assert_eq!(
            of_three(&[claim(7, OWN), claim(7, OWN), claim(8, OTHER)]),
            newest(8, 0),
            "it has not"
        );
    }
}
