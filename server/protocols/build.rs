//! Generates the servers of the public gRPC services, whose messages are those of `millrace-api`.

/// The service for records is written by hand: see `src/grpc/stream.rs`.
const SERVICES: [&str; 2] = ["millrace/v1/account.proto", "millrace/v1/basin.proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Of `millrace-api`, wherever its source is.
    let protos = std::env::var("DEP_MILLRACE_API_PROTO_DIR")?;
    println!("cargo:rerun-if-changed={protos}");
    tonic_prost_build::configure()
        .build_transport(false)
        .extern_path(".s2.v1", "::millrace_api::proto")
        .extern_path(".millrace.v1", "::millrace_api::grpc")
        .emit_rerun_if_changed(false)
        .build_client(false)
        .codec_path("crate::grpc::codec::Codec")
        .compile_fds(protox::compile(SERVICES, [&protos])?)?;
    Ok(())
}
