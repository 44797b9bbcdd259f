//! The gRPC API as a client sees it, against a node in this process on a store in memory. The clients are generated
//! from the .proto files and know nothing else.

mod access_tokens;
mod account;
mod basin;
mod both_protocols;
mod drain;
mod encryption;
mod errors;
mod port;
mod read;
mod session;
mod stream;
mod support;
mod traffic;
mod usage;
