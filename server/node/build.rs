//! Generates both sides of the admin service.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_transport(false)
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(protox::compile(["millrace/admin/v1/admin.proto"], ["proto"])?)?;
    Ok(())
}
