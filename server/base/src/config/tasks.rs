//! The background tasks that nodes divide among themselves, and which of them a node runs.
//!
//! Work on a channel's own data is not among them: its owner always flushes, compacts and deletes flushed chunks.

use std::fmt;
use std::str::FromStr;

/// The numbers are bits in the metadata, and never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    Retention = 0,
    Deletion = 1,
    Manifests = 2,
    Shortening = 3,
    Gc = 4,
    Sweep = 5,
    Repair = 6,
}

impl Task {
    pub const ALL: [Self; 7] = [
        Self::Retention,
        Self::Deletion,
        Self::Manifests,
        Self::Shortening,
        Self::Gc,
        Self::Sweep,
        Self::Repair,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Retention => "retention",
            Self::Deletion => "deletion",
            Self::Manifests => "manifests",
            Self::Shortening => "shortening",
            Self::Gc => "gc",
            Self::Sweep => "sweep",
            Self::Repair => "repair",
        }
    }

    /// Whether it writes objects, which take their names from a channel that the node owns.
    pub fn needs_channel(self) -> bool {
        matches!(self, Self::Manifests | Self::Shortening)
    }

    /// Whether a worker may run it. An orphan is deleted by the second sweep of one process, and a worker may not live
    /// that long.
    pub fn suits_workers(self) -> bool {
        self != Self::Sweep
    }

    fn bit(self) -> u32 {
        1 << self as u32
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A set of tasks; all by default. It holds those that are left out, so a task of a later release is in every set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tasks {
    /// As in the metadata.
    pub skipped: u32,
}

impl Tasks {
    pub const ALL: Self = Self { skipped: 0 };

    pub fn only(tasks: &[Task]) -> Self {
        let skipped = Task::ALL.into_iter().filter(|task| !tasks.contains(task));
        Self {
            skipped: skipped.map(Task::bit).sum(),
        }
    }

    pub fn contains(self, task: Task) -> bool {
        self.skipped & task.bit() == 0
    }
}

impl FromStr for Tasks {
    type Err = String;

    /// `all`, `none`, or names with commas between them.
    fn from_str(text: &str) -> Result<Self, String> {
        let named = |name: &str| {
            let found = Task::ALL.into_iter().find(|task| task.name() == name.trim());
            found.ok_or_else(|| {
                format!(
                    "invalid tasks entry {name:?}: expected a comma-separated list of {}, or `all` or `none` alone",
                    Task::ALL.map(Task::name).join(", ")
                )
            })
        };
        match text.trim() {
            "all" => Ok(Self::ALL),
            "none" => Ok(Self::only(&[])),
            list => {
                let tasks: Result<Vec<Task>, String> = list.split(',').map(named).collect();
                Ok(Self::only(&tasks?))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<&'static str> {
        let tasks: Tasks = text.parse().unwrap();
        let run = Task::ALL.into_iter().filter(|task| tasks.contains(*task));
        run.map(Task::name).collect()
    }

    #[test]
    fn every_set_of_tasks_can_be_named() {
        for set in 1..1u32 << Task::ALL.len() {
            let chosen = Task::ALL.into_iter().filter(|task| set & task.bit() != 0);
            let chosen: Vec<_> = chosen.map(Task::name).collect();
            assert_eq!(names(&chosen.join(", ")), chosen);
        }
        assert_eq!(names("all").len(), Task::ALL.len());
        assert!(names("none").is_empty());
    }

    #[test]
    fn the_bits_in_the_metadata_stay() {
        assert_eq!("retention,sweep".parse(), Ok(Tasks { skipped: 0b101_1110 }));
    }

    #[test]
    fn a_bad_name_is_quoted_beside_the_good_ones() {
        for (text, quoted) in [
            ("gc,swep", r#""swep""#),
            ("", r#""""#),
            ("all,gc", r#""all""#),
            ("g\nc", r#""g\nc""#),
        ] {
            let why = text.parse::<Tasks>().unwrap_err();
            assert!(
                why.contains(quoted) && why.contains("retention, deletion"),
                "{why}"
            );
        }
    }
}
