//! Tests of the simulator as a program. Each run is a process of its own.

mod runs;
mod scenarios;
