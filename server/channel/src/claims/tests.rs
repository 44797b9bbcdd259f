//! Copies of one directory against the stores that they share.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use millrace_wal::MemoryStore;
use millrace_wal::fault::{Cut, Fault, FaultStore, Faults, Op, Rule};

use super::*;
use crate::fixture::claims;

const ANY_AGE: Duration = Duration::MAX;

fn copy(from: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    std::fs::copy(from.join(FILE), copy.path().join(FILE)).unwrap();
    copy
}

fn is_old_copy(claimed: Result<(), ClaimError>) -> bool {
    matches!(claimed, Err(ClaimError::OldCopy(_)))
}

async fn keys(store: &MemoryStore) -> Vec<String> {
    store.list("claims/", None, usize::MAX).await.unwrap()
}

#[tokio::test]
async fn the_directory_that_was_used_last_goes_on_and_every_other_copy_is_refused() {
    let memory = Arc::new(MemoryStore::new());
    let store: [Arc<dyn ZoneStore>; 1] = [memory.clone()];
    let first = tempfile::tempdir().unwrap();
    claims(first.path(), &store).renew(ANY_AGE).await.unwrap();
    let second = copy(first.path());
    for _ in 0..3 {
        claims(second.path(), &store).renew(ANY_AGE).await.unwrap();
    }
    for _ in 0..2 {
        assert!(is_old_copy(claims(first.path(), &store).renew(ANY_AGE).await));
    }
    let empty = tempfile::tempdir().unwrap();
    assert!(is_old_copy(claims(empty.path(), &store).renew(ANY_AGE).await));
    claims(second.path(), &store).renew(ANY_AGE).await.unwrap();
    assert_eq!(
        keys(&memory).await.len(),
        3,
        "the newest claim, the spare and its cover"
    );
}

#[tokio::test]
async fn a_process_that_goes_on_beside_a_copy_finds_out_before_it_deletes() {
    let store: [Arc<dyn ZoneStore>; 1] = [Arc::new(MemoryStore::new())];
    let directory = tempfile::tempdir().unwrap();
    let older = claims(directory.path(), &store);
    older.renew(ANY_AGE).await.unwrap();
    let copied = copy(directory.path());
    let newer = claims(copied.path(), &store);
    newer.renew(ANY_AGE).await.unwrap();
    older.renew(ANY_AGE).await.expect("an earlier claim is enough");
    assert!(is_old_copy(older.renew(Duration::ZERO).await));
    assert!(matches!(older.lost().await, ClaimError::OldCopy(_)));
    newer.renew(Duration::ZERO).await.unwrap();
}

/// A directory that forgot the claim that counts would refuse itself for ever.
#[tokio::test(start_paused = true)]
async fn no_number_of_failed_starts_makes_a_directory_forget_itself() {
    let faults = Faults::new(1);
    let store: [Arc<dyn ZoneStore>; 1] = [Arc::new(FaultStore::new(
        Arc::new(MemoryStore::new()),
        faults.clone(),
    ))];
    let directory = tempfile::tempdir().unwrap();
    claims(directory.path(), &store).renew(ANY_AGE).await.unwrap();
    let rule = faults.add(Rule::new(Fault::FailBefore).op(Op::Create));
    for _ in 0..300 {
        let claims = claims(directory.path(), &store);
        assert!(timeout(PAUSE / 2, claims.renew(ANY_AGE)).await.is_err());
    }
    faults.remove(rule);
    claims(directory.path(), &store).renew(ANY_AGE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn of_three_zones_two_are_enough_to_go_on_and_to_refuse_a_copy() {
    let faults: [_; 3] = std::array::from_fn(|at| Faults::new(at as u64));
    let stores = faults.each_ref().map(|faults| -> Arc<dyn ZoneStore> {
        Arc::new(FaultStore::new(Arc::new(MemoryStore::new()), faults.clone()))
    });
    let directory = tempfile::tempdir().unwrap();
    faults[0].cut(Cut::Silent);
    claims(directory.path(), &stores).renew(ANY_AGE).await.unwrap();
    let copied = copy(directory.path());
    claims(directory.path(), &stores).renew(ANY_AGE).await.unwrap();
    faults[0].heal();
    faults[1].cut(Cut::Silent);
    // The replica store without the claim cannot speak for the silent one.
    let old = claims(copied.path(), &stores);
    assert!(
        timeout(Duration::from_secs(60), old.renew(ANY_AGE))
            .await
            .is_err()
    );
    claims(directory.path(), &stores).renew(ANY_AGE).await.unwrap();
    assert!(is_old_copy(old.renew(ANY_AGE).await));
}

#[tokio::test]
async fn the_newest_claim_is_found_on_the_last_page() {
    let (store, node) = (MemoryStore::new(), NodeId(1));
    let claims = [1, 2, 3, 4, 5].map(|number| Claim {
        node,
        number,
        incarnation: Incarnation(1),
    });
    for claim in &claims {
        store.overwrite(&claim.key(), claim.encode());
    }
    let seen = look(&store, node).await.unwrap();
    assert_eq!(seen.newest, Some(claims[4]));
    assert_eq!(seen.older, keys(&store).await[..4]);
}

fn fill(faults: &Faults) {
    faults.add(Rule::new(Fault::Refuse(StoreError::Full("quota".into()))).op(Op::Create));
}

/// Whether a deletion may begin within a minute.
async fn may_delete(claims: &Claims) -> bool {
    let claimed = timeout(Duration::from_secs(60), claims.before_deleting(Duration::ZERO)).await;
    claimed.map(Result::unwrap).is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_store_that_takes_no_write_is_claimed_by_deleting_and_refuses_earlier_copies() {
    let (faults, writes) = (Faults::new(1), Arc::new(AtomicU64::new(0)));
    let store: [Arc<dyn ZoneStore>; 1] = [Arc::new(FaultStore::new(
        Arc::new(MemoryStore::new()),
        faults.clone(),
    ))];
    let (directory, counted) = (tempfile::tempdir().unwrap(), writes.clone());
    let own = Claims {
        writes: Arc::new(move || {
            Some(Writes {
                flushes: counted.load(Ordering::Relaxed),
                rewrites: 0,
            })
        }),
        ..claims(directory.path(), &store)
    };
    own.renew(ANY_AGE).await.unwrap();
    tokio::spawn(own.clone().replace_used_spare());
    for _ in 0..2 {
        let copied = copy(directory.path());
        fill(&faults);
        let other = claims(copied.path(), &store);
        assert!(!may_delete(&other).await, "a start cannot use the spare");
        assert!(may_delete(&own).await);
        assert!(is_old_copy(other.renew(ANY_AGE).await));
        check_stopped(NodeId(1), directory.path(), &store).await.unwrap();
        assert!(may_delete(&own).await, "nothing was written since");
        writes.fetch_add(1, Ordering::Relaxed);
        assert!(!may_delete(&own).await, "a copy would miss what was rewritten");
        faults.heal();
        sleep(3 * FULL_PAUSE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn dead_objects_leave_a_full_store_after_a_flush_but_not_after_a_rewrite() {
    let (faults, writes) = (Faults::new(1), watch::Sender::new(Writes::default()));
    let store: [Arc<dyn ZoneStore>; 1] = [Arc::new(FaultStore::new(
        Arc::new(MemoryStore::new()),
        faults.clone(),
    ))];
    let (directory, counted) = (tempfile::tempdir().unwrap(), writes.subscribe());
    let own = Claims {
        writes: Arc::new(move || Some(*counted.borrow())),
        ..claims(directory.path(), &store)
    };
    let may_delete_dead = async || {
        let claimed = own.before_deleting_dead_objects(Duration::ZERO);
        timeout(Duration::from_secs(60), claimed)
            .await
            .map(Result::unwrap)
            .is_ok()
    };
    let is_full = async || timeout(FULL_PAUSE, own.store_is_full()).await.is_ok();
    own.renew(ANY_AGE).await.unwrap();
    tokio::spawn(own.clone().replace_used_spare());
    assert!(!is_full().await);
    fill(&faults);
    assert!(may_delete(&own).await && is_full().await);
    let for_others = own.renew_own(Purpose::OtherNodes, ANY_AGE);
    assert!(timeout(Duration::from_secs(60), for_others).await.is_err());
    writes.send_modify(|it| it.flushes += 1);
    assert!(may_delete_dead().await && !may_delete(&own).await);
    writes.send_modify(|it| it.rewrites += 1);
    assert!(!may_delete_dead().await);
    faults.heal();
    sleep(3 * FULL_PAUSE).await;
    assert!(!is_full().await);
}

#[tokio::test(start_paused = true)]
async fn a_spare_that_could_not_be_replaced_is_not_used_again() {
    let faults = Faults::new(1);
    let store: [Arc<dyn ZoneStore>; 1] = [Arc::new(FaultStore::new(
        Arc::new(MemoryStore::new()),
        faults.clone(),
    ))];
    let directory = tempfile::tempdir().unwrap();
    let own = claims(directory.path(), &store);
    for is_fresh in [true, false] {
        own.renew(Duration::ZERO).await.unwrap();
        faults.heal();
        fill(&faults);
        assert_eq!(may_delete(&own).await, is_fresh);
        faults.heal();
        faults.add(Rule::new(Fault::FailBefore).op(Op::Delete));
    }
}

#[tokio::test]
async fn a_directory_goes_on_after_an_operator_has_deleted_its_claim() {
    let memory = Arc::new(MemoryStore::new());
    let store: [Arc<dyn ZoneStore>; 1] = [memory.clone()];
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        claims(directory.path(), &store).renew(ANY_AGE).await.unwrap();
        let newest = keys(&memory).await.pop().unwrap();
        memory.delete(&millrace_wal::unproven(&newest)).await.unwrap();
    }
}
