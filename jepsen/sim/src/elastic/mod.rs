//! Runs in which the cell changes its size: their settings, and the machines of their workers and caches.

mod bucket;

use std::time::Duration;

use millrace_server_node::config::{Role, Settings};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

pub use self::bucket::Bucket;
use crate::layout::Layout;

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x454c_4153_5449;
/// A machine's number is the last digit of its clock.
const MACHINES_MAX: u64 = 9;
/// The machines besides those of the members, as far as there are numbers left.
const GUESTS: [Role; 4] = [Role::Worker, Role::Cache, Role::Worker, Role::Cache];
/// The names in the setting `tasks`.
const TASKS: [&str; 7] = [
    "manifests",
    "retention",
    "deletion",
    "shortening",
    "gc",
    "sweep",
    "repair",
];

/// The settings of such a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Elastic {
    scale_down_after: Duration,
    /// Streams are put on as few channels as their load needs, and not on all.
    has_spare_channels: bool,
    /// All machines are in one availability zone, and share its caches.
    pub has_one_zone: bool,
    /// The members have `channels = 0`.
    members_stand_by: bool,
    /// This member is drained from beginning to end.
    pub drained: Option<u64>,
    /// For each of [`TASKS`], the member that does not run it; 0 if all do.
    left_out_on: [u64; TASKS.len()],
}

/// What a guest is started with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hiring {
    zone: u64,
    /// Of a cache.
    pub bucket: Bucket,
}

/// Whether the cell of an ordinary run changes all the time, whatever else goes wrong.
pub fn draw_churn(seed: u64) -> bool {
    SmallRng::seed_from_u64(seed ^ !SEED).random()
}

/// The number and the role of each machine besides those of so many members. A cache cannot read the members' disks.
pub fn guests(members: u64, layout: Layout) -> impl Iterator<Item = (u64, Role)> {
    let roles = GUESTS
        .into_iter()
        .filter(move |role| *role != Role::Cache || layout != Layout::Disks);
    (members + 1..=MACHINES_MAX).zip(roles)
}

impl Elastic {
    /// With `are_alike`, each member can do everything, as the survivor of a disaster must. `has_workers` if there are
    /// some most of the time.
    pub fn draw(seed: u64, members: u64, are_alike: bool, has_workers: bool) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ SEED);
        let mut elastic = Self {
            scale_down_after: Duration::from_millis(rng.random_range(1_000..6_000)),
            has_spare_channels: rng.random_ratio(1, 4),
            has_one_zone: rng.random(),
            members_stand_by: false,
            drained: None,
            left_out_on: [0; TASKS.len()],
        };
        // One of these at a time, so that somebody is left who can do each task.
        match rng.random_range(0..8) {
            _ if are_alike => {}
            0..2 => elastic.drained = Some(rng.random_range(1..=members)),
            4..6 if has_workers => elastic.members_stand_by = true,
            2..4 => elastic.left_out_on = TASKS.map(|_| rng.random_range(0..=members)),
            _ => {}
        }
        elastic
    }

    /// Whether whoever owns a channel writes manifests.
    pub fn all_write_manifests(self) -> bool {
        self.left_out_on[0] == 0
    }

    /// Changes the settings of the machine of this number.
    pub fn configure(self, number: u64, settings: Settings) -> Settings {
        let tasks = TASKS.into_iter().zip(self.left_out_on);
        let tasks: Vec<_> = tasks
            .filter(|(_, on)| *on != number)
            .map(|(task, _)| task)
            .collect();
        Settings {
            scale_down_after: Some(self.scale_down_after),
            channels_in_use_min: settings.channels_in_use_min.filter(|_| !self.has_spare_channels),
            zone: if self.has_one_zone {
                Some("zone-1".into())
            } else {
                settings.zone
            },
            channels: if self.members_stand_by {
                Some(0)
            } else {
                settings.channels
            },
            tasks: match tasks.len() {
                0 => Some("none".into()),
                count => (count < TASKS.len()).then(|| tasks.join(",")),
            },
            ..settings
        }
    }
}

impl Hiring {
    pub fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        Self {
            zone: rng.random(),
            bucket: match rng.random_range(0..8) {
                0 => Bucket::Empty,
                1 => Bucket::Outdated,
                2 => Bucket::Foreign,
                _ => Bucket::Own,
            },
        }
    }

    /// The number of a member, whose availability zone it is in.
    pub fn zone(self, members: u64) -> u64 {
        self.zone % members + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guests_take_the_numbers_that_members_leave() {
        assert_eq!(
            guests(3, Layout::Store)
                .map(|(number, _)| number)
                .collect::<Vec<_>>(),
            [4, 5, 6, 7]
        );
        assert_eq!(guests(8, Layout::Store).collect::<Vec<_>>(), [(9, Role::Worker)]);
    }

    #[test]
    fn every_variant_of_the_members_is_drawn() {
        let drawn: Vec<_> = (0..100).map(|seed| Elastic::draw(seed, 3, false, true)).collect();
        assert!(drawn.iter().any(|it| it.members_stand_by));
        assert!(drawn.iter().any(|it| it.drained.is_some()));
        let has_tasks = |it: &Elastic| it.configure(1, Settings::default()).tasks.is_some();
        assert!(drawn.iter().any(has_tasks));
    }
}
