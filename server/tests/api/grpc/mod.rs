//! What is specific to gRPC, through clients that are generated from the .proto files. The rules of all transports are
//! in `rules`.

mod drain;
mod errors;
mod messages;
mod port;
mod read;
mod session;
mod support;
mod traffic;
mod usage;
