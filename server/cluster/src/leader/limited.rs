//! What nodes' clients ask for of what is limited, on its way through the leader: each node hears of the others.

use std::collections::HashMap;

use millrace_server_base::limits::Limits;
use millrace_server_base::limits::meter::Demand;
use millrace_server_base::rpc::messages::MESSAGE_MAX;
use millrace_server_channel::peer::pb;

/// As a message.
pub fn told(demands: impl IntoIterator<Item = (u64, Demand)>) -> Vec<pb::Demand> {
    let demand = |(of, demand): (u64, Demand)| pb::Demand {
        of,
        rates: demand.rates.to_vec(),
        sessions: demand.sessions,
    };
    demands.into_iter().map(demand).collect()
}

/// Rates that make no sense count as none.
pub fn heard(demands: &[pb::Demand]) -> HashMap<u64, Demand> {
    let demand = |message: &pb::Demand| {
        let mut demand = Demand {
            sessions: message.sessions,
            ..Demand::default()
        };
        for (rate, told) in demand.rates.iter_mut().zip(&message.rates) {
            *rate = if told.is_finite() { told.max(0.0) } else { 0.0 };
        }
        (message.of, demand)
    };
    demands.iter().map(demand).collect()
}

/// The sums over the others, for the names that a node has told of and for those with sessions: it may get the next one.
pub fn of_others<'a>(
    own: &HashMap<u64, Demand>,
    others: impl Iterator<Item = &'a HashMap<u64, Demand>>,
) -> HashMap<u64, Demand> {
    let mut sums: HashMap<u64, Demand> = HashMap::new();
    for (of, demand) in others.flatten() {
        if own.contains_key(of) || demand.sessions > 0 {
            sums.entry(*of).or_default().add(demand);
        }
    }
    sums
}

/// The leader's limits file, if the node wants it and does not have it yet.
pub fn for_node(limits: &Limits, request: &pb::HeartbeatRequest) -> Option<String> {
    let differs = request.limits.is_some_and(|theirs| theirs != limits.digest());
    let text = (request.wants_limits && differs).then(|| limits.text());
    // A longer one would cost the node its lease. The condition `limits_differ` reports it.
    text.filter(|text| text.len() <= MESSAGE_MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_hears_of_the_others_what_it_asked_for_itself_and_of_their_sessions() {
        let demand = |rate, sessions| Demand {
            rates: [rate, 1.0, 0.0],
            sessions,
        };
        let own = HashMap::from([(1, demand(5.0, 1)), (2, demand(5.0, 1))]);
        let others = [
            HashMap::from([(1, demand(7.0, 2)), (3, demand(9.0, 0)), (4, demand(0.0, 1))]),
            HashMap::from([(1, demand(8.0, 4))]),
        ];
        let sums = of_others(&own, others.iter());
        let expected = Demand {
            rates: [15.0, 2.0, 0.0],
            sessions: 6,
        };
        assert_eq!(sums, HashMap::from([(1, expected), (4, demand(0.0, 1))]));
        assert_eq!(heard(&told(sums.clone())), sums);
        let odd = pb::Demand {
            of: 1,
            rates: vec![f64::NAN, -1.0, f64::INFINITY, 4.0],
            sessions: 0,
        };
        assert_eq!(heard(&[odd])[&1], Demand::default());
    }
}
