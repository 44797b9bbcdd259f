//! Generates gRPC clients from nothing but the public `.proto` files. Only the tests use them.

use std::path::PathBuf;

const SERVICES: [&str; 3] = [
    "millrace/v1/account.proto",
    "millrace/v1/basin.proto",
    "millrace/v1/stream.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let clients = PathBuf::from(std::env::var("OUT_DIR")?).join("clients");
    std::fs::create_dir_all(&clients)?;
    // Of `millrace-api`, wherever its source is.
    let protos = std::env::var("DEP_MILLRACE_API_PROTO_DIR")?;
    println!("cargo:rerun-if-changed={protos}");
    tonic_prost_build::configure()
        .build_transport(false)
        .extern_path(".s2.v1", "::millrace_api::proto")
        .extern_path(".millrace.v1", "::millrace_api::grpc")
        .emit_rerun_if_changed(false)
        .build_server(false)
        .out_dir(clients)
        .compile_fds(protox::compile(SERVICES, [&protos])?)?;
    Ok(())
}
