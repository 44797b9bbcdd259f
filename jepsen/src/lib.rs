//! Tests whether Millrace keeps its promises.
//!
//! ```text
//!  workload (clients) ─► recorder ─► history ─► check (search against the model) ─► verdict, timeline
//!        │                                        ▲
//!        ▼                                        │ last reads through every node
//!  live: real processes ◄─ nemesis: faults        │ or the simulator, in `jepsen/sim`
//! ```
//!
//! - [`history`] and [`recorder`]: what clients asked, and the answers that they got, as JSON lines.
//! - [`model`] and [`check`]: what a stream is supposed to do, and whether a history can be explained by it.
//! - [`s2s`]: readers close to the wire, and the rules for what they may be sent.
//! - [`hostile`]: misbehaving clients beside a well-behaved tenant.
//! - [`capped`]: much data through a node with little memory.
//! - [`measure`]: how long things take.

#![deny(missing_docs)]

pub mod capped;
pub mod check;
pub mod history;
pub mod hostile;
pub mod live;
pub mod measure;
pub mod model;
pub mod nemesis;
pub mod recorder;
pub mod s2s;
pub mod workload;
