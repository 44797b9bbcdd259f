//! What earlier releases have stored and know, held against this one: docs/internals/contributing.md has how they are kept.

mod account;
mod backup;
mod durable;
mod keep;
mod kept_durable;
mod life;
mod members;
mod moves;
mod opened;
mod recover;
mod restore;
mod secrets;
mod sent;
mod shown;
mod start;
mod then;
