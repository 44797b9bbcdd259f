//! Steps and states in words.

use std::fmt::{self, Display};

use super::state::{Commands, Object, Phase, Process, SLOTS, State, Stored};
use super::step::{Act, Step};

fn name(process: u8) -> &'static str {
    ["A", "B", "C"].get(usize::from(process)).unwrap_or(&"?")
}

/// Such as `{x, y}`.
pub fn commands(set: Commands) -> String {
    let names = (0..).zip(["x", "y", "z"]).filter(|(bit, _)| set & 1 << bit != 0);
    let names: Vec<_> = names.map(|(_, name)| name).collect();
    format!("{{{}}}", names.join(", "))
}

pub fn state(state: &State) -> String {
    let log = (1..SLOTS as u8).filter_map(|slot| Some(format!("{slot}={}", state.get(slot)?)));
    let mut parts = vec![format!("log [{}]", log.collect::<Vec<_>>().join(" "))];
    for snapshot in &state.snapshots {
        let stored = match (snapshot.parts, snapshot.manifest) {
            (Stored::Present, Stored::Present) => "state",
            (Stored::Present, _) => "parts of state",
            (_, Stored::Present) => "manifest of state",
            _ => continue,
        };
        parts.push(format!("{stored} {} {}", snapshot.slot, commands(snapshot.rows)));
    }
    let processes = (0..).zip(&state.processes);
    let started = processes.filter(|(_, it)| it.phase != Phase::Listing);
    parts.extend(started.map(|(number, it)| format!("{} {it}", name(number))));
    if state.acknowledged != 0 {
        parts.push(format!("acknowledged {}", commands(state.acknowledged)));
    }
    parts.join("; ")
}

impl Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = name(self.writer());
        match self {
            Self::Takeover { .. } => write!(f, "{by}:takeover"),
            Self::Entries { .. } => write!(f, "{by}:{}", commands(self.commands())),
            Self::Stopped { .. } => write!(f, "{by}:stopped"),
        }
    }
}

impl Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{:?}", self.phase).to_lowercase())?;
        if self.next > 0 {
            write!(f, " at {} with {}", self.next, commands(self.rows))?;
        }
        if let Some(create) = self.create {
            write!(f, ", creating {}", create.object)?;
        }
        if self.lease.is_some() {
            f.write_str(", leased")?;
        }
        Ok(())
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(process, act) => write!(f, "{} {}", name(*process), act.text()),
            Self::WriteParts(_) => f.write_str("the parts of a state are stored"),
            Self::WriteManifest(_) => f.write_str("the manifest of a state is stored"),
            Self::DeleteParts(_) => f.write_str("clean-up deletes the parts of an old state"),
            Self::DeleteManifest(_) => f.write_str("clean-up deletes the manifest of an old state"),
            Self::Delete(slot) => write!(f, "clean-up deletes slot {slot}"),
            Self::LateCopy(slot) => write!(f, "a late attempt creates the object of slot {slot} again"),
            Self::LateTakeover(slot) => write!(f, "a late attempt at a takeover lands in slot {slot}"),
        }
    }
}

impl Act {
    fn text(self) -> &'static str {
        match self {
            Self::List => "starts by listing the states",
            Self::Load => "loads the state",
            Self::Read => "reads its next slot",
            Self::Check => "lists the states after its takeover",
            Self::EndWait => "has waited out the lease",
            Self::Propose => "is given a command",
            Self::Stop => "is asked to stop",
            Self::BeginState => "begins to write a state",
            Self::Land => "creates its next slot, and the answer is lost",
            Self::Create => "tries to create its next slot, and gets the answer",
            Self::Compare => "reads the slot that was taken",
            Self::Skip => "leaves its create in doubt and goes on",
            Self::Extend => "adds a command to the object that is in doubt",
            Self::Probe => "probes its next slot",
            Self::ProbeNext => "probes the slot after that",
            Self::Renew => "gets the answer to its probe",
        }
    }
}
