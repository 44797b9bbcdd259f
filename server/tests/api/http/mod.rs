//! What is specific to HTTP: its syntax, headers, frames and connections, and the features that only HTTP has or that do
//! not depend on the transport, such as imports, limits and the audit. The rules of all transports are in `rules`.

pub mod access_tokens;
mod append;
mod audit;
mod audit_kept;
mod auth_off;
mod basins;
mod connections;
mod crowding;
mod descriptions;
mod dormant;
pub mod durable;
mod durable_edges;
mod durable_gzip;
mod encryption;
mod frames;
mod imports;
mod issuers;
mod lagging;
pub mod limits;
mod links;
mod locations;
mod memory;
mod overview;
mod queues;
mod quotas;
mod read;
mod root_token;
mod scoped_usage;
mod sse;
mod streams;
pub mod support;
pub mod traffic;
mod transport;
mod trims;
mod usage;
mod watches;
