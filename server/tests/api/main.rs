//! Tests of a standalone node in this process: through HTTP, gRPC, our client, S2's SDK and the frontend itself.

#[path = "../support/backed_up.rs"]
mod backed_up;
mod bench;
mod client;
mod grpc;
mod http;
mod in_process;
mod linear;
mod node;
mod sdk;
mod store_outage;
#[path = "../support/stored.rs"]
mod stored;
