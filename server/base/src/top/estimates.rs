//! What is known of the load of each name, in a form that can be added up over windows and nodes.

use std::collections::BTreeMap;

/// The true value lies between these.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Bounds {
    pub min: f64,
    pub max: f64,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Estimates {
    /// Of all names, listed or not. Exact.
    pub total: f64,
    /// The most that a name can have without being listed.
    pub unlisted_max: f64,
    pub listed: BTreeMap<String, Bounds>,
}

impl Estimates {
    pub fn of(&self, name: &str) -> Bounds {
        self.listed.get(name).copied().unwrap_or(Bounds {
            min: 0.0,
            max: self.unlisted_max,
        })
    }

    /// Adds the load of another window or node.
    pub fn add(&mut self, other: &Self) {
        for name in other.listed.keys() {
            let own = self.of(name);
            self.listed.entry(name.clone()).or_insert(own);
        }
        for (name, bounds) in &mut self.listed {
            let more = other.of(name);
            bounds.min += more.min;
            bounds.max += more.max;
        }
        self.total += other.total;
        self.unlisted_max += other.unlisted_max;
    }

    /// The listed names, heaviest first. The lower bound decides, because the upper bound of a name that was seen once
    /// can be as high as that of a busy one.
    pub fn ranked(&self) -> Vec<&str> {
        let mut listed: Vec<_> = self.listed.iter().collect();
        listed.sort_by(|(_, a), (_, b)| b.min.total_cmp(&a.min).then(b.max.total_cmp(&a.max)));
        listed.into_iter().map(|(name, _)| name.as_str()).collect()
    }

    pub(super) fn divide(&mut self, by: f64) {
        self.total /= by;
        self.unlisted_max /= by;
        for bounds in self.listed.values_mut() {
            bounds.min /= by;
            bounds.max /= by;
        }
    }
}
