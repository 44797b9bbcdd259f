//! Generates the client of the peer service. Its server is written by hand, in `peer/serve.rs`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_transport(false)
        .build_server(false)
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(protox::compile(["millrace/peer/v1/peer.proto"], ["proto"])?)?;
    Ok(())
}
