//! Overlapping processes that start, stop and crash at random, over links that lose and delay requests.

use std::cell::{Cell, RefCell};

use futures::future::join_all;
use millrace_testkit::seed::seeds;
use tokio::time::timeout;

use super::link::Dice;
use super::*;

/// What the clients of all processes were told.
#[derive(Default)]
struct Told {
    next: Cell<u64>,
    created: RefCell<Vec<u64>>,
    not_applied: RefCell<Vec<u64>>,
}

impl Told {
    fn check(&self, meta: &Meta, seed: u64) {
        for number in self.created.borrow().iter() {
            assert!(has(meta, *number), "seed {seed}: stream {number} is missing");
        }
        for number in self.not_applied.borrow().iter() {
            assert!(!has(meta, *number), "seed {seed}: stream {number} was rejected");
        }
    }
}

async fn process(world: &World, told: &Told, seed: u64, number: u64) {
    let mut dice = Dice(seed * 100 + number);
    sleep(Duration::from_millis(number * 6_000 + dice.below(8_000))).await;
    let link = world.link();
    link.disturb(dice.below(u64::MAX));
    let life = Duration::from_millis(dice.below(40_000));
    let stops_cleanly = dice.below(2) == 0;
    let meta = match timeout(life, Meta::open_standalone(world.options(&link, OFTEN))).await {
        Ok(Ok(meta)) => meta,
        Ok(Err(error)) => {
            assert!(
                error.to_string().contains("a newer process"),
                "seed {seed}: {error}"
            );
            return;
        }
        Err(_) => return,
    };
    let writing = async {
        loop {
            let stream = told.next.replace(told.next.get() + 1);
            match create(&meta, stream).await {
                Ok(()) => told.created.borrow_mut().push(stream),
                Err(error) if error.may_have_happened() => {}
                Err(_) => told.not_applied.borrow_mut().push(stream),
            }
            sleep(Duration::from_millis(1 + dice.below(400))).await;
        }
    };
    let reading = async {
        loop {
            if has_lease(&meta) {
                told.check(&meta, seed);
            }
            sleep(Duration::from_millis(250)).await;
        }
    };
    tokio::select! {
        biased;
        () = sleep(life) => {}
        () = writing => {}
        () = reading => {}
    }
    if stops_cleanly {
        meta.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn whoever_holds_the_lease_has_all_that_was_acknowledged() {
    let mut created = 0;
    for seed in seeds(10) {
        let (world, told) = (World::new(), Told::default());
        drop(world.found(OFTEN).await);
        join_all((0..6).map(|number| process(&world, &told, seed, number))).await;
        // Requests of crashed processes are still on their way.
        sleep(Duration::from_secs(10)).await;
        told.check(&world.start(OFTEN).await.0, seed);
        created += told.created.borrow().len();
    }
    assert!(created > 100, "only {created} commands were acknowledged");
}
