//! Tests of the history checker, and short runs against real processes.

mod bucket;
mod checker;
mod hostile;
mod live;
