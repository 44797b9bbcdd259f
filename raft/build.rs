//! Compiles the crate's protobuf messages, which share a package with those of `millrace-metadata`. No `protoc` is
//! needed.

const FILES: [&str; 4] = [
    "millrace/raft/v1/bucket.proto",
    "millrace/raft/v1/forward.proto",
    "millrace/raft/v1/log.proto",
    "millrace/raft/v1/rpc.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let metadata = std::env::var("DEP_MILLRACE_METADATA_PROTO_DIR")?;
    let descriptors = protox::compile(FILES, ["proto", &metadata])?;
    let mut config = prost_build::Config::new();
    for file in descriptors.file.iter().filter(|it| !FILES.contains(&it.name())) {
        let messages = file.message_type.iter().map(|it| it.name());
        let enums = file.enum_type.iter().map(|it| it.name());
        // The orphan rule allows a codec for openraft's `LogId` only if its message is generated here too.
        for name in messages.chain(enums).filter(|name| *name != "LogId") {
            config.extern_path(
                format!(".millrace.raft.v1.{name}"),
                format!("::millrace_metadata::pb::{name}"),
            );
        }
    }
    config.compile_fds(descriptors)?;
    let service = protox::compile(["millrace/node/v1/group.proto"], ["proto"])?;
    tonic_prost_build::configure()
        .bytes(".")
        .build_transport(false)
        .compile_fds(service)?;
    Ok(())
}
