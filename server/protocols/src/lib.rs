//! The listener and the HTTP and gRPC APIs of the Millrace server.
//!
//! The protocols that clients speak. Each translates requests into the operations of `millrace-server-service`.
//!
//! To add a route, add a row to the table in `http/routes.rs` or `grpc/methods.rs`. Its `class` decides how the
//! listener, the stop and the forwarder treat it. Only a new framing also needs its boundaries in `forward/boundary.rs`.
//!
//! To add a protocol:
//!
//! 1. Add a folder that returns a router without a fallback, as `http` does. Read request bodies with `web::body` or
//!    `intake`, and attach a `memory::Held` to long responses.
//! 2. Call `Entrance::authenticate`, and then the resulting `Access`, which enforces scopes and limits. Call its
//!    `authorize` before reading a body. Reuse the service's `session` loops for streaming.
//! 3. Map each `ServiceError` without losing whether the request may have been applied.
//! 4. In `server/node/src/node/routes.rs`, merge the router into the routes passed to `router::serving`, which adds CORS,
//!    compression, `cache-control`, `cutoff` and the 404 and 405 responses. To bypass these, merge it into the result
//!    and apply `cutoff` yourself, as `grpc` does. A layer that appends need must also be applied in `http/shortcut.rs`.
//! 5. Give it a route table, and consult that in `router::classify`.
//! 6. Tell `forward` which basin each request is for, as `http/gateway.rs` and `grpc/gateway.rs` do.
//! 7. Add node tests, its parsers to `server/tests/api/linear.rs`, and a reference page.

mod class;
mod forward;
pub mod grpc;
pub mod http;
mod intake;
pub mod listener;
mod revocable;
pub mod router;
pub mod web;
