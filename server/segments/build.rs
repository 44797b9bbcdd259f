//! Generates the messages of the zone cache. Both sides are written by hand, in `segments/cache/zone`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_transport(false)
        .build_server(false)
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(protox::compile(["millrace/cache/v1/cache.proto"], ["proto"])?)?;
    Ok(())
}
