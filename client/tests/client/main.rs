//! The client against a server that does what a test says. Tests with a real node are in `server/tests/api/client`.

mod append;
mod bounds;
mod endpoints;
mod errors;
mod fake;
mod provider;
mod read;
mod tls;
#[cfg(feature = "trace-context")]
mod trace;
