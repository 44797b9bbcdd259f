//! A Millrace node: its settings, wiring, telemetry and admin service.

pub mod admin;
pub mod config;
pub mod data_dir;
pub mod node;
mod overview;
pub mod restore;
pub mod security;
pub mod telemetry;
