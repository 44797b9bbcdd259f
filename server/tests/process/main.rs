//! Tests of the `millrace` program as a process: starts, kills, storage commands and upgrades.

#[path = "../support/collector.rs"]
mod collector;
mod crash;
#[path = "../../../raft/src/tests/known.rs"]
mod known;
#[path = "../../../jepsen/src/live/ports.rs"]
mod ports;
#[path = "../../../raft/src/tests/releases.rs"]
mod releases;
mod start;
mod storage;
mod support;
mod upgrade;
