//! Faults that wait for a moment of a move or a retirement. These moments last milliseconds, so a fault that is drawn by
//! the clock hardly ever meets them.
//!
//! Such a fault has its place among the others, and ends at its time whenever it began. So it is kept or left out like
//! any other when a run is shrunk.

use std::time::Duration;

use super::{Fault, Kind};
use crate::cluster::SimNode;
use crate::events::{Event, Moment};
use crate::schedule::Whom;
use crate::trace::Trace;

/// What a fault waits for.
#[derive(Debug, Clone, Copy)]
pub struct Trigger {
    pub moment: Moment,
    /// It begins so much later.
    pub delay: Duration,
    /// A fault of the network waits for a move between two machines whose affected parties do not lead. Otherwise it
    /// would mostly meet the leader, which owns the first streams and learns every decision first.
    pub is_choosy: bool,
}

/// The faults that wait.
#[derive(Default)]
pub struct Ambushes {
    waiting: Vec<Fault>,
    /// The machines that served the two channels of the last event.
    source: Option<u64>,
    target: Option<u64>,
    /// The same of the event that triggered a fault last, unless others have begun to wait since. Faults that follow go on
    /// with these parties, whatever else has moved meanwhile.
    ambushed: Option<(Option<u64>, Option<u64>)>,
}

impl Trigger {
    pub fn at_once(moment: Moment) -> Self {
        Self {
            moment,
            delay: Duration::ZERO,
            is_choosy: true,
        }
    }
}

impl Ambushes {
    pub fn add(&mut self, fault: Fault) {
        if fault.kind != Kind::Echo {
            self.ambushed = None;
        }
        self.waiting.push(fault);
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the faults that `events` trigger, with their parties and their beginning.
    pub fn step(&mut self, now: Duration, events: &[Event], nodes: &[SimNode], trace: &Trace) -> Vec<Fault> {
        self.waiting.retain(|fault| {
            let waits = now < fault.until;
            if let Some(trigger) = fault.trigger.filter(|_| !waits) {
                trace.line(&format!("fault: none, for nothing was {:?}", trigger.moment));
            }
            waits
        });
        let mut triggered = Vec::new();
        for event in events {
            let serving = |channel| {
                nodes
                    .iter()
                    .find(|node| node.serves(channel))
                    .map(|node| node.number)
            };
            if event.on.is_some() && event.on != serving(event.from) {
                continue;
            }
            (self.source, self.target) = (
                serving(event.from).or(self.source),
                serving(event.to).or(self.target),
            );
            for fault in std::mem::take(&mut self.waiting) {
                let trigger = fault.trigger.filter(|trigger| trigger.moment == event.moment);
                let is_move = event.from != event.to;
                match trigger.filter(|trigger| !trigger.is_choosy || !is_move || self.suits(&fault, nodes)) {
                    None => self.waiting.push(fault),
                    Some(trigger) => {
                        trace.line(&format!("{event} triggers {:?}", fault.kind));
                        if fault.kind != Kind::Echo {
                            self.ambushed = Some((self.source, self.target));
                        }
                        triggered.push(Fault {
                            whom: fault.whom.map(|whom| self.resolve(whom)),
                            with: fault.with.map(|with| self.resolve(with)),
                            from: now + trigger.delay,
                            trigger: None,
                            was_triggered: true,
                            ..fault
                        });
                    }
                }
            }
        }
        triggered
    }

    /// See [`Trigger::is_choosy`].
    fn suits(&self, fault: &Fault, nodes: &[SimNode]) -> bool {
        if !matches!(fault.kind, Kind::Hold | Kind::OneWay | Kind::Partition) {
            return true;
        }
        let leader = Whom::Node(Whom::Leader.number(nodes));
        let mut parties = [fault.whom, fault.with].into_iter().flatten();
        self.source != self.target && parties.all(|party| self.resolve(party) != leader)
    }

    /// Replaces a party of the last event by its number.
    fn resolve(&self, whom: Whom) -> Whom {
        party(whom, (self.source, self.target))
    }

    /// The same for a fault that no event has triggered.
    pub fn follow(&self, whom: Whom) -> Whom {
        party(whom, self.ambushed.unwrap_or((self.source, self.target)))
    }
}

fn party(whom: Whom, (source, target): (Option<u64>, Option<u64>)) -> Whom {
    match whom {
        Whom::Source => source.map_or(whom, Whom::Node),
        Whom::Target => target.map_or(whom, Whom::Node),
        _ => whom,
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::ChannelId;
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    #[test]
    fn a_fault_begins_once_after_its_moment_and_not_after_its_end() {
        let ms = Duration::from_millis;
        let fault = Fault {
            until: ms(100),
            trigger: Some(Trigger {
                moment: Moment::Moved,
                delay: ms(5),
                is_choosy: true,
            }),
            ..Fault::draw(Kind::Crash, 3, ms(0), ms(100), &mut SmallRng::seed_from_u64(1))
        };
        let step = |ambushes: &mut Ambushes, now, moment| {
            let event = Event {
                moment,
                from: ChannelId(1),
                to: ChannelId(2),
                on: None,
            };
            let triggered = ambushes.step(ms(now), &[event], &[], &Trace::new(false));
            triggered.iter().map(|fault| fault.from).collect::<Vec<_>>()
        };
        let mut ambushes = Ambushes::default();
        ambushes.add(fault.clone());
        assert!(step(&mut ambushes, 10, Moment::Offered).is_empty());
        assert_eq!(step(&mut ambushes, 20, Moment::Moved), [ms(25)]);
        assert!(ambushes.is_empty());
        ambushes.add(fault);
        assert!(step(&mut ambushes, 100, Moment::Moved).is_empty() && ambushes.is_empty());
    }
}
