//! Generates the messages for replica stores on other nodes. Both sides are written by hand, in `disk`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(protox::compile(["millrace/zone/v1/zone.proto"], ["proto"])?)?;
    Ok(())
}
