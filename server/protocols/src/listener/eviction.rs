//! Decides which connections go when there are too many.
//!
//! 1. Connections on which no request was let in go before all others.
//! 2. Then the token with the most connections loses one, and among its addresses the one with the most.
//! 3. Among those, idle connections go before busy ones, and the longest unchanged first.
//!
//! Shares count before idleness. Otherwise a client that keeps its connections busy would push out the few that another
//! tenant keeps between requests.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv6Addr};

use millrace_server_service::access::User;
use tokio::time::Instant;

/// A connection that is old enough to be evicted.
pub(super) struct Candidate {
    pub(super) number: u64,
    pub(super) client: User,
    pub(super) address: IpAddr,
    pub(super) is_busy: bool,
    /// When its last request began or ended.
    pub(super) since: Instant,
}

/// The connections that must go so that at most `count` stay. The `newcomers`, which are not among the candidates, push
/// out only unknown clients: a flood of silent connections must not end anybody's session.
pub(super) fn choose(candidates: Vec<Candidate>, newcomers: usize, count: usize) -> Vec<Candidate> {
    let unknown = candidates.iter().filter(|it| it.client == User::Unknown);
    let for_newcomers = (candidates.len() + newcomers).saturating_sub(count);
    let evicted = for_newcomers
        .min(unknown.count())
        .max(candidates.len().saturating_sub(count));
    if evicted == 0 {
        return Vec::new();
    }
    // A rank is the number of connections in the same group that would stay for longer.
    let mut ranked: Vec<_> = candidates.into_iter().map(|it| (0, it)).collect();
    rank(&mut ranked, |it| (it.client.clone(), network(it.address)));
    rank(&mut ranked, |it| it.client.clone());
    ranked.sort_by_key(|(rank, it)| (it.client != User::Unknown, Reverse(*rank), worth(it)));
    ranked.into_iter().take(evicted).map(|(_, it)| it).collect()
}

/// Numbers the connections of each group from 0, in the order of their ranks so far and then of their worth.
fn rank<G: Ord>(ranked: &mut [(usize, Candidate)], group: impl Fn(&Candidate) -> G) {
    ranked.sort_by_cached_key(|(rank, it)| (group(it), *rank, Reverse(worth(it))));
    for members in ranked.chunk_by_mut(|(_, a), (_, b)| group(a) == group(b)) {
        for (number, (rank, _)) in members.iter_mut().enumerate() {
            *rank = number;
        }
    }
}

/// Among equals, the lowest goes first.
fn worth(candidate: &Candidate) -> (bool, Instant, u64) {
    (candidate.is_busy, candidate.since, candidate.number)
}

/// One IPv6 client usually has a whole /64 network.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millrace_api::name::AccessTokenId;

    use super::*;

    const IDLE: bool = false;
    const BUSY: bool = true;
    const PROXY: &str = "192.0.2.1";

    /// Each connection has a token or `""`, an address and a state; the oldest is first. Returns positions.
    fn evicted(connections: &[(&str, &str, bool)], newcomers: usize, count: usize) -> Vec<u64> {
        let start = Instant::now();
        let candidates = connections.iter().zip(0..);
        let candidates = candidates.map(|(&(token, address, is_busy), number)| Candidate {
            number,
            client: match token {
                "" => User::Unknown,
                token => User::Token(AccessTokenId::new(token).unwrap()),
            },
            address: address.parse().unwrap(),
            is_busy,
            since: start + Duration::from_secs(number),
        });
        let chosen = choose(candidates.collect(), newcomers, count);
        chosen.iter().map(|it| it.number).collect()
    }

    #[test]
    fn unknown_clients_go_first_and_idle_ones_before_busy_ones() {
        let connections = [
            ("a", PROXY, BUSY),
            ("a", PROXY, IDLE),
            ("", PROXY, BUSY),
            ("", PROXY, IDLE),
            ("", PROXY, IDLE),
        ];
        assert_eq!(evicted(&connections, 0, 1), [3, 4, 2, 1]);
        assert!(evicted(&connections, 0, 5).is_empty());
    }

    #[test]
    fn sessions_of_one_token_do_not_push_out_idle_connections_of_another() {
        let mut connections = vec![("tenant", PROXY, IDLE); 2];
        connections.extend([("greedy", PROXY, BUSY); 6]);
        assert_eq!(evicted(&connections, 0, 4), [2, 3, 4, 5]);
    }

    #[test]
    fn the_address_with_the_most_loses_and_an_ipv6_network_is_one_address() {
        let connections = [
            ("", "2001:db8:1::1", IDLE),
            ("", "::ffff:192.0.2.1", IDLE),
            ("", "::ffff:192.0.2.2", IDLE),
            ("", "2001:db8:2::1", BUSY),
            ("", "2001:db8:2::2", BUSY),
            ("", "2001:db8:2::3", BUSY),
        ];
        assert_eq!(evicted(&connections, 0, 4), [3, 4]);
    }

    #[test]
    fn newcomers_push_out_only_unknown_clients() {
        let connections = [("a", PROXY, IDLE), ("a", PROXY, BUSY), ("", PROXY, BUSY)];
        assert_eq!(evicted(&connections, 100, 3), [2]);
    }
}
