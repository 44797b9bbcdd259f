//! The fixture for tests that run nodes inside the test's process.
//!
//! | Type | Runs |
//! |---|---|
//! | [`Running`] | One node on the test's runtime |
//! | [`Cell`] | Three of them as a cluster, with faults of the network, clocks, disks and stores |
//! | [`TestNode`] | One of them on its own threads, for clients that use real connections; optionally behind a [`forwarder`] |
//!
//! Under `#[tokio::test(start_paused = true)]`, the first two run in virtual time: see [`paused`].

#![allow(dead_code, reason = "each test program uses a part of the fixture")]

mod backup;
mod cluster;
mod forwarder;
mod node;
mod paused;
mod records;
mod stores;
mod thread;
mod wire;

#[allow(unused_imports, reason = "each test program uses a part of the fixture")]
pub use {
    self::backup::Target,
    self::cluster::{Cell, Guest, express, free_ports},
    self::forwarder::is_forwarded,
    self::node::{Running, http_get, settings},
    self::paused::env,
    self::records::{
        Submit, batch, batch_of, batch_with, bodies, decode, from_start, internal, read_once, read_request,
        stream,
    },
    self::stores::{OneStore, Stored, copy_dir, with_faults, with_files, with_store},
    self::thread::TestNode,
    self::wire::{Wire, World},
    millrace_testkit::wait::{PATIENCE, eventually},
};
