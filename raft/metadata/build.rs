//! Compiles the crate's protobuf messages, and declares the codecs of its commands. No `protoc` is needed.

use std::path::{Path, PathBuf};

use protox::prost_reflect::DescriptorPool;

const FILES: [&str; 4] = [
    "millrace/raft/v1/common.proto",
    "millrace/raft/v1/command.proto",
    "millrace/raft/v1/response.proto",
    "millrace/raft/v1/state.proto",
];

/// Commands whose struct differs from their message. `src/codec/command.rs` declares these.
const IRREGULAR_COMMANDS: &[&str] = &[
    "CheckState",
    "RaiseSecurity",
    "RecordUsage",
    "RegisterFrontend",
    "RegisterWorker",
    "RegisterZone",
    "RelocateZone",
    "SetSecurity",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:dir={}", copy_protos()?.display());
    let descriptors = protox::compile(FILES, ["proto"])?;
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone())?;
    let commands = Path::new(&std::env::var("OUT_DIR")?).join("commands.rs");
    std::fs::write(commands, declare_commands(&pool))?;
    prost_build::Config::new().compile_fds(descriptors)?;
    Ok(())
}

/// Copies the .proto files for the build script of `millrace-raft`. A path to the sources could outlive its checkout in
/// a shared target directory.
fn copy_protos() -> Result<PathBuf, Box<dyn std::error::Error>> {
    let copies = Path::new(&std::env::var("OUT_DIR")?).join("proto");
    std::fs::create_dir_all(copies.join("millrace/raft/v1"))?;
    for file in FILES {
        std::fs::copy(Path::new("proto").join(file), copies.join(file))?;
    }
    Ok(copies)
}

/// The macro calls that `src/codec/command.rs` includes: the fields of each regular command, and the names of all.
fn declare_commands(pool: &DescriptorPool) -> String {
    let command = pool.get_message_by_name("millrace.raft.v1.Command");
    let (mut code, mut names) = (String::new(), Vec::new());
    for variant in command.expect("command.proto defines it").fields() {
        let mut name = variant.json_name().to_owned();
        name[..1].make_ascii_uppercase();
        if !IRREGULAR_COMMANDS.contains(&name.as_str()) {
            let kind = variant.kind();
            let fields = kind.as_message().expect("a command is a message").fields();
            let fields: Vec<_> = fields.map(|field| format!("r#{}", field.name())).collect();
            code += &format!("messages!({name} = pb::{name} {{ {} }};);\n", fields.join(", "));
        }
        names.push(name);
    }
    code + &format!("command_kinds!({});\n", names.join(" "))
}
