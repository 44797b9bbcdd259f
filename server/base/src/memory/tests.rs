use bytes::Bytes;
use futures::FutureExt;
use proptest::prelude::*;

use super::*;

fn budget(mib: usize) -> Budget {
    Budget::new("test", mib * MIB, Duration::from_secs(1))
}

fn lease(budget: &Budget, client: u64) -> Lease {
    budget.of(Client::Token(client)).lease()
}

/// Takes a mebibyte at a time until the client would have to wait.
fn fill(budget: &Budget, client: u64) -> Vec<Lease> {
    let next = || {
        let mut lease = lease(budget, client);
        lease.try_grow(MIB).then_some(lease)
    };
    std::iter::from_fn(next).collect()
}

fn has(lease: &mut Lease, bytes: usize) -> bool {
    lease.grow(bytes).now_or_never().is_some()
}

#[test]
fn a_client_holds_no_more_than_it_leaves_free() {
    let budget = budget(64);
    let held = [1, 2, 3].map(|client| fill(&budget, client));
    assert_eq!(held.each_ref().map(Vec::len), [32, 16, 8]);
    drop(held);
    assert_eq!(budget.used(), 0);
}

#[test]
fn tokens_of_one_issuer_leave_a_quarter_free_and_keep_no_turn_against_others() {
    let budget = budget(64).keeping_turns(true);
    let child = |token| budget.of(Client::Issued { issuer: 1, token }).lease();
    let mut children: Vec<_> = (100..200).map(child).collect();
    let served = children.iter_mut().map(|lease| has(lease, MIB));
    assert_eq!(served.filter(|it| *it).count(), 48);
    assert!(!lease(&budget, 1).try_grow(MIB), "the issuer is one of them");
    assert!(lease(&budget, 2).try_grow(8 * MIB));
    children[0].shrink(0);
    assert!(has(&mut children[48], MIB));
    drop(children);
    assert_eq!(fill(&budget, 1).len(), 32);
}

#[test]
fn a_client_waits_in_order_and_holds_up_neither_others_nor_its_own_small_requests() {
    let budget = budget(64);
    let mut held = fill(&budget, 1);
    let (mut first, mut second) = (lease(&budget, 1), lease(&budget, 1));
    assert!(!has(&mut first, 2 * MIB) && !has(&mut second, MIB));
    assert!(lease(&budget, 2).try_grow(8 * MIB));
    assert!(lease(&budget, 1).try_grow(1000));
    held.pop();
    assert!(!has(&mut second, MIB), "it would fit, but is not the first");
    held.pop();
    assert!(has(&mut first, 2 * MIB) && !has(&mut second, MIB));
    drop(first);
    assert!(has(&mut second, MIB));
}

#[test]
fn smaller_leases_do_not_pass_a_client_that_keeps_its_turn() {
    let budget = budget(8).keeping_turns(true);
    let mut held = [1, 2, 3, 4].map(|client| lease(&budget, client));
    assert!(held.iter_mut().all(|lease| lease.try_grow(2 * MIB)));
    let (mut large, mut later) = (lease(&budget, 5), lease(&budget, 6));
    assert!(!has(&mut large, 6 * MIB) && !has(&mut later, 2 * MIB));
    held[0].shrink(0);
    assert!(!has(&mut later, 2 * MIB) && !held[0].try_grow(2 * MIB));
    assert!(lease(&budget, 7).try_grow(1000));
    held[1].shrink(0);
    held[2].shrink(0);
    assert!(has(&mut large, 6 * MIB));
    drop(large);
    assert!(has(&mut later, 2 * MIB));
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_waits_for_stalled_readers_is_not_kept() {
    let budget = Budget::new("test", 8 * MIB, RESPONSE_WAIT).keeping_turns(true);
    let stalled = fill(&budget, 1);
    let (mut large, mut later) = (lease(&budget, 2), lease(&budget, 3));
    assert!(!has(&mut large, 6 * MIB) && !has(&mut later, 2 * MIB));
    later.grow_in_time(2 * MIB).await.unwrap();
    drop(later);
    assert!(lease(&budget, 3).try_grow(2 * MIB));
    tokio::time::sleep(RESPONSE_WAIT).await;
    assert!(!lease(&budget, 3).try_grow(2 * MIB), "it is kept again");
    drop(stalled);
    assert!(has(&mut large, 6 * MIB));
}

#[test]
fn a_lease_grows_briefly_past_its_share_but_leaves_a_third() {
    let budget = budget(24);
    let mut held = fill(&budget, 1);
    assert!(!held[0].try_grow(5 * MIB) && held[0].try_grow_briefly(5 * MIB));
    assert!(!held[1].try_grow_briefly(2 * MIB));
}

#[test]
fn followers_that_stall_add_little_to_the_share_of_their_client() {
    let budget = budget(64);
    let next = || {
        let mut lease = budget.of(Client::Followers).lease();
        lease.try_grow(MIB).then_some(lease)
    };
    let shared: Vec<_> = std::iter::from_fn(next).collect();
    assert_eq!((shared.len(), fill(&budget, 1).len()), (8, 28));
}

#[test]
fn a_lease_that_stops_waiting_makes_way() {
    let budget = budget(64);
    let mut held = fill(&budget, 1);
    held.pop();
    let (mut large, mut small) = (lease(&budget, 1), lease(&budget, 1));
    assert!(!has(&mut large, 8 * MIB) && !has(&mut small, MIB));
    drop(large);
    assert!(has(&mut small, MIB));
}

#[test]
fn leases_that_grow_piecemeal_leave_enough_for_one_to_finish() {
    let budget = budget(64);
    let mut partial = Vec::new();
    for client in (0..4).flat_map(|client| [client; 32]) {
        let mut lease = lease(&budget, client);
        if lease.try_grow_spare(MIB) {
            partial.push(lease);
        }
    }
    assert_eq!(partial.len(), 30);
    assert!(has(&mut partial[0], 8 * MIB));
}

#[test]
fn piecemeal_leases_of_several_clients_can_each_grow_by_a_quarter_of_the_budget() {
    let budget = budget(48);
    let mut partial: Vec<_> = (0..3).map(|client| lease(&budget, client)).collect();
    for lease in &mut partial {
        while lease.try_grow_spare(lease.bytes() + MIB) {}
    }
    partial.retain(|lease| !lease.is_idle());
    while !partial.is_empty() {
        let before = partial.len();
        partial.retain_mut(|lease| !lease.try_grow(lease.bytes() + 12 * MIB));
        assert!(partial.len() < before, "they wait for each other");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_too_long_is_a_refusal_without_effect() {
    let budget = budget(4);
    let _held = fill(&budget, 1);
    let error = lease(&budget, 1).grow_in_time(MIB).await.unwrap_err();
    assert_eq!((error.kind(), error.may_have_happened()), ("hot_server", false));
    assert!(budget.of(Client::Token(1)).lease_now(MIB).is_err());
    assert_eq!((budget.refusals(), budget.used()), (2, 2 * MIB));
}

#[test]
fn a_response_counts_until_its_last_byte_is_dropped() {
    let budget = budget(64);
    let mut lease = lease(&budget, 1);
    assert!(lease.try_grow(MIB));
    let mut chunks = vec![Bytes::from(vec![1; 100]), Bytes::from(vec![2; 100]), Bytes::new()];
    let size = Held::size_of(&chunks);
    drop(Held::until_sent(lease, &mut chunks));
    let rest = chunks[1].slice(99..);
    drop(chunks);
    assert_eq!(budget.used(), size);
    drop(rest);
    assert_eq!(budget.used(), 0);
}

#[test]
fn a_client_without_a_token_is_its_address_or_network() {
    let at = |address: &str| Client::of(address.parse::<std::net::SocketAddr>().unwrap().ip());
    assert_eq!(at("192.0.2.1:1"), at("[::ffff:192.0.2.1]:2"));
    assert_ne!(at("192.0.2.1:1"), at("192.0.2.2:1"));
    assert_eq!(at("[2001:db8::1]:1"), at("[2001:db8::2]:1"));
    assert_ne!(at("[2001:db8::1]:1"), at("[2001:db8:0:1::1]:1"));
}

proptest! {
    #[test]
    fn everybody_is_served_and_everything_comes_back(
        steps in prop::collection::vec((0..4u64, 1..6 * MIB, any::<Option<prop::sample::Index>>()), 0..100),
    ) {
        let budget = budget(16);
        let mut leases: Vec<(Lease, usize)> = Vec::new();
        for (client, bytes, dropped) in steps {
            match dropped {
                Some(at) if !leases.is_empty() => drop(leases.remove(at.index(leases.len()))),
                _ => {
                    let mut lease = lease(&budget, client);
                    has(&mut lease, bytes);
                    leases.push((lease, bytes));
                }
            }
        }
        while !leases.is_empty() {
            let before = leases.len();
            leases.retain_mut(|(lease, bytes)| !has(lease, *bytes));
            prop_assert!(leases.len() < before);
        }
        prop_assert_eq!(budget.used(), 0);
    }
}

#[test]
fn no_sizes_of_leases_let_one_family_take_everything() {
    for (size, first, later) in (0..16 * 16 * 16).map(|it| (16 + it % 16, 1 + it / 16 % 16, 1 + it / 256)) {
        let budget = budget(size);
        let take = |client, bytes| budget.of(Client::Token(client)).try_lease_for_family(bytes);
        let _first = take(1, first * MIB);
        let _later = Vec::from_iter(std::iter::from_fn(|| take(1, later * MIB)));
        assert!(take(2, size * MIB / 8).is_some(), "{size}, {first}, {later}");
    }
}
