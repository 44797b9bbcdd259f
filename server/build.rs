//! Generates gRPC clients for the tests from nothing but the public `.proto` files, and names the commit of a
//! `cargo install --git`.

use std::path::{Path, PathBuf};
use std::process::Command;

const SERVICES: [&str; 3] = [
    "millrace/v1/account.proto",
    "millrace/v1/basin.proto",
    "millrace/v1/stream.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-env-changed=MILLRACE_COMMIT");
    if let (None, Some(commit)) = (std::env::var_os("MILLRACE_COMMIT"), installed_commit()) {
        println!("cargo:rustc-env=MILLRACE_COMMIT={commit}");
    }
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

/// The commit of a checkout that Cargo made, which never changes. In a working copy the Makefile names the commit.
fn installed_commit() -> Option<String> {
    if !Path::new("../.cargo-ok").exists() {
        return None;
    }
    let git = Command::new("git")
        .args(["rev-parse", "--short=7", "HEAD"])
        .output();
    let output = git.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
