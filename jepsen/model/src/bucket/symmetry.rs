//! Processes differ in their names only.

use super::state::{NOBODY, Now, Object, PROCESSES, State};

/// For each new number of a process, its old one.
type Order = [u8; PROCESSES];

const ORDERS: [Order; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// The same state for all that differ only in the names of processes, or in writers that nobody will compare again.
pub fn representative(state: &State) -> State {
    let rank = |number: u8| {
        let process = &state.processes[usize::from(number)];
        (process.phase, process.next)
    };
    let orders = ORDERS
        .iter()
        .filter(|order| order.is_sorted_by_key(|it| rank(*it)));
    let renamed = orders.map(|order| renamed(state, *order));
    renamed.min().expect("one of the orders is sorted")
}

fn renamed(state: &State, order: Order) -> State {
    let mut names = [0; PROCESSES];
    for (new, old) in (0..).zip(order) {
        names[usize::from(old)] = new;
    }
    let writer = |slot: u8, by: u8| match state.processes.get(usize::from(by)) {
        Some(it) if it.create.is_some() && it.next == slot => names[usize::from(by)],
        Some(it) if it.probe.is_some_and(|probe| probe.unread == Some(slot)) => names[usize::from(by)],
        _ => NOBODY,
    };
    let mut renamed = *state;
    for (slot, (first, now)) in (0..).zip(renamed.history.iter_mut().zip(&mut renamed.now)) {
        if let Some(object) = first {
            rename(object, writer(slot, object.writer()));
        }
        if let Now::Stray(by) = now {
            *by = writer(slot, *by);
        }
    }
    for ((new, old), process) in (0..).zip(order).zip(&mut renamed.processes) {
        *process = state.processes[usize::from(old)];
        if let Some(create) = &mut process.create {
            rename(&mut create.object, new);
        }
        process.age(|sent| Some((0..).zip(order).map(|(new, old)| (sent >> old & 1) << new).sum()));
    }
    renamed
}

fn rename(object: &mut Object, name: u8) {
    let (Object::Takeover { by } | Object::Entries { by, .. } | Object::Stopped { by }) = object;
    *by = name;
}
