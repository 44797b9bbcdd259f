//! Small models of the protocols, explored to completion: not the product's code but its rules, so small that every
//! order of every step can be looked at.
//!
//! [`seal`] is the end of an epoch over three zones, [`lease`] who may answer for a channel while its owner changes,
//! [`speculation`] how a stream gets from one channel to another,
//! [`bucket`] a standalone node's metadata log in a bucket.
//! [`retire`] is how a channel leaves service and returns.
//! [`explore`] visits all states of a model, breadth first, so that a counterexample is as short as can be.
//!
//! The explorer is our own. `stateright` (MIT, last released in July 2025) was looked at: what would be used of it is
//! its breadth-first checker, and with it come a web server for its state browser, a lock-free map, two hash crates and
//! an actor framework; it keeps 64-bit fingerprints of states rather than states, so that two that collide count as
//! one; and symmetry is reduced in its depth-first checker alone, which gives long counterexamples. What is needed here
//! is some hundred lines over one ordered map.

pub mod bucket;
pub mod explore;
pub mod lease;
pub mod retire;
mod rules;
pub mod seal;
pub mod speculation;
