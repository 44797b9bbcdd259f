//! The weighted Space-Saving algorithm: a fixed number of counters for any number of keys.
//!
//! A key without a counter takes over the smallest one, and inherits its count as the possible error. So a count is never
//! too low, and no error exceeds the total divided by the number of counters.

use std::fmt::Display;

use rustc_hash::FxHashMap;

use super::estimates::{Bounds, Estimates};

pub(super) struct Summary<K> {
    capacity: usize,
    counters: Vec<Counter<K>>,
    /// A binary min-heap of counts, each with the index of its counter.
    heap: Vec<(u64, usize)>,
    /// The index of a counter by the hash of its key.
    index: FxHashMap<u64, usize>,
    total: u64,
    has_evicted: bool,
}

struct Counter<K> {
    key: K,
    hash: u64,
    /// The part of the count that may belong to other keys.
    error: u64,
    /// Its place in the heap.
    place: usize,
}

impl<K: Display> Summary<K> {
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            counters: Vec::new(),
            heap: Vec::new(),
            index: FxHashMap::default(),
            total: 0,
            has_evicted: false,
        }
    }

    /// Keys are told apart by `hash` alone, so it must come from a hash function that clients cannot predict.
    pub fn add(&mut self, hash: u64, weight: u64, key: impl FnOnce() -> K) {
        if weight == 0 {
            return;
        }
        self.total += weight;
        if let Some(&counter) = self.index.get(&hash) {
            return self.raise(self.counters[counter].place, weight);
        }
        let new = |error, place| Counter {
            key: key(),
            hash,
            error,
            place,
        };
        let used = self.counters.len();
        if used < self.capacity {
            self.counters.push(new(0, used));
            self.heap.push((weight, used));
            self.index.insert(hash, used);
            self.sift_up(used);
        } else {
            let (smallest, counter) = self.heap[0];
            self.index.remove(&self.counters[counter].hash);
            self.index.insert(hash, counter);
            self.counters[counter] = new(smallest, 0);
            self.has_evicted = true;
            self.raise(0, weight);
        }
    }

    pub fn estimates(&self) -> Estimates {
        let listed = self.counters.iter().map(|counter| {
            let (count, _) = self.heap[counter.place];
            let bounds = Bounds {
                min: (count - counter.error) as f64,
                max: count as f64,
            };
            (counter.key.to_string(), bounds)
        });
        let smallest = self.heap.first().filter(|_| self.has_evicted);
        Estimates {
            total: self.total as f64,
            unlisted_max: smallest.map_or(0.0, |(count, _)| *count as f64),
            listed: listed.collect(),
        }
    }

    fn raise(&mut self, mut place: usize, weight: u64) {
        self.heap[place].0 += weight;
        loop {
            let children = 2 * place + 1..self.heap.len().min(2 * place + 3);
            match children.min_by_key(|child| self.heap[*child].0) {
                Some(child) if self.heap[child].0 < self.heap[place].0 => {
                    self.swap(place, child);
                    place = child;
                }
                _ => return,
            }
        }
    }

    fn sift_up(&mut self, mut place: usize) {
        while place > 0 && self.heap[place].0 < self.heap[(place - 1) / 2].0 {
            self.swap(place, (place - 1) / 2);
            place = (place - 1) / 2;
        }
    }

    fn swap(&mut self, a: usize, b: usize) {
        self.heap.swap(a, b);
        for place in [a, b] {
            self.counters[self.heap[place].1].place = place;
        }
    }
}
