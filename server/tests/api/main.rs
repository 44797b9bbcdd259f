//! Tests of a standalone node in this process: through HTTP, gRPC, our client, S2's SDK and the frontend itself.

#[cfg(target_os = "linux")]
mod bench;
#[path = "../cell/mod.rs"]
mod cell;
mod client;
mod grpc;
mod http;
mod in_process;
mod linear;
mod link;
mod locations;
mod permissions;
mod rules;
mod sdk;
mod test_server;
mod transport;

use cell as node;
