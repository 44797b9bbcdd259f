//! The HTTP API as a client sees it, one test per behaviour, against a node in this process on a store in memory.
//!
//! The numbers in the tests' names are those of the list of behaviours to hold. Where a behaviour is the work of a
//! part below, that part's own tests hold it in detail and these see that it reaches the client.

pub mod access_tokens;
mod append;
mod append_session;
mod audit;
mod audit_kept;
mod auth_off;
mod basins;
mod concurrency;
mod connections;
mod crowding;
mod dormant;
mod encryption;
mod faulty_store;
mod idle;
mod imports;
mod issuers;
mod lagging;
mod lifecycle;
mod limits;
mod links;
mod locations;
mod memory;
mod overview;
mod quotas;
mod read;
mod read_session;
mod root_token;
mod scoped_usage;
mod sse;
mod storage;
mod streams;
mod support;
pub mod traffic;
mod transport;
mod trims;
mod usage;
