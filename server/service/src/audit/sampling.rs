//! Which refusals are noted. Each client has a share, so that a noisy one neither fills the store nor hides the others.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use millrace_api::name::AccessTokenId;
use tokio::time::Instant;

use super::Actor;

pub(super) const MINUTE: Duration = Duration::from_secs(60);
/// Clients whose first refusal in a minute is noted.
const CLIENTS_MAX: usize = 60;
/// Refusals of one client that are noted in a minute.
const OF_CLIENT_MAX: u32 = 10;
/// Refusals that are noted in a minute beside the first of each client.
const REPEATS_MAX: u32 = 60;

/// The refusals of the current minute. Callers without a valid token are counted apart, since anybody can be many of them.
pub(super) struct Sampling {
    since: Instant,
    tokens: Noted<AccessTokenId>,
    strangers: Noted<Option<IpAddr>>,
}

impl Sampling {
    pub fn new(now: Instant) -> Self {
        Self {
            since: now,
            tokens: Noted::new(),
            strangers: Noted::new(),
        }
    }

    /// Whether this refusal is noted.
    pub fn takes(&mut self, by: &Actor, now: Instant) -> bool {
        if now.duration_since(self.since) >= MINUTE {
            *self = Self::new(now);
        }
        match &by.token {
            Some(token) => self.tokens.takes(token),
            None => self.strangers.takes(&by.address.map(|it| network(it.ip()))),
        }
    }
}

/// One IPv6 client has a whole /64.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

struct Noted<C> {
    clients: BTreeMap<C, u32>,
    repeats: u32,
}

impl<C: Ord + Clone> Noted<C> {
    fn new() -> Self {
        Self {
            clients: BTreeMap::new(),
            repeats: 0,
        }
    }

    fn takes(&mut self, client: &C) -> bool {
        let has_room = self.clients.len() < CLIENTS_MAX;
        match self.clients.get_mut(client) {
            Some(noted) if *noted < OF_CLIENT_MAX && self.repeats < REPEATS_MAX => {
                *noted += 1;
                self.repeats += 1;
                true
            }
            None if has_room => {
                self.clients.insert(client.clone(), 1);
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stranger(address: &str) -> Actor {
        Actor {
            address: Some(address.parse().unwrap()),
            ..Actor::default()
        }
    }

    #[test]
    fn a_noisy_client_uses_only_its_own_share() {
        let now = Instant::now();
        let mut sampling = Sampling::new(now);
        let mut taken = |address: fn(u32) -> String| {
            let all = (1..1000).filter(|number| sampling.takes(&stranger(&address(*number)), now));
            all.count()
        };
        assert_eq!(taken(|port| format!("192.0.2.1:{port}")), 10);
        assert_eq!(taken(|port| format!("[::ffff:192.0.2.1]:{port}")), 0);
        assert_eq!(taken(|host| format!("[2001:db8::{host}]:1")), 10);
        assert_eq!(taken(|port| format!("192.0.2.2:{port}")), 10);
    }

    #[test]
    fn many_strangers_are_bounded_and_hide_no_token() {
        let now = Instant::now();
        let mut sampling = Sampling::new(now);
        let all = (0..10_000).map(|number| stranger(&format!("192.0.2.{}:1", number / 100)));
        assert_eq!(all.filter(|by| sampling.takes(by, now)).count(), 120);
        assert_eq!(sampling.strangers.clients.len(), CLIENTS_MAX);
        let known = Actor {
            token: Some(AccessTokenId::new("ci").unwrap()),
            ..stranger("192.0.2.1:1")
        };
        assert!(sampling.takes(&known, now));
        assert!(sampling.takes(&stranger("192.0.2.1:1"), now + MINUTE));
    }
}
