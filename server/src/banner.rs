//! The examples that `millrace dev` prints. They work when pasted into another terminal, also on a container's host.

use std::env;
use std::path::{Path, PathBuf};

use millrace_server::admin::dev_nodes::EPHEMERAL_URL;
use millrace_server::{output, shell};
use millrace_server_node::config::{DATA_DIR_DEFAULT, HTTP_ADDR_DEFAULT};

use crate::container;

/// With TLS they skip verification, because a development certificate is rarely trusted or valid for an IP address.
pub fn print_examples(url: &str, has_tls: bool, token_file: Option<&Path>, data_dir: Option<&Path>) {
    let mut variables = Vec::new();
    variables
        .extend(directory_missing_from_path().map(|dir| ("PATH", format!("{}:\"$PATH\"", quoted(&dir)))));
    if url != format!("http://{HTTP_ADDR_DEFAULT}") || env::var_os("S2_ACCOUNT_ENDPOINT").is_some() {
        variables.extend(["S2_ACCOUNT_ENDPOINT", "S2_BASIN_ENDPOINT"].map(|name| (name, url.to_owned())));
    }
    variables.extend(data_dir.is_none().then(|| (EPHEMERAL_URL, url.to_owned())));
    variables.extend(has_tls.then(|| ("S2_SSL_NO_VERIFY", "true".to_owned())));
    variables.extend(token_file.map(|file| ("S2_ACCESS_TOKEN", format!("\"$({})\"", cat(file)))));
    let exports: String = variables
        .iter()
        .map(|(name, value)| format!("  export {name}={value}\n"))
        .collect();
    let options: String = variables.iter().map(|(name, _)| format!("-e {name} ")).collect();
    let (millrace, with_input) = (program(&options), program(&format!("-i {options}")));
    output::announce(&format!(
        "
In another terminal:
{exports}  {millrace} create my-basin --if-not-exists --create-stream-on-append
  echo hello | {with_input} append my-basin/greetings
  {millrace} read my-basin/greetings"
    ));
    match data_dir {
        None => output::announce(
            "Without a data directory, the commands cluster, top, storage and backup cannot reach it.",
        ),
        Some(dir) if dir.canonicalize().ok() != Path::new(DATA_DIR_DEFAULT).canonicalize().ok() => {
            output::announce(&format!(
                "Operator commands, such as token and top, need --data-dir {}",
                quoted(dir)
            ));
        }
        Some(_) => {}
    }
}

/// The words that run this program. Each of the `exec_options` for a container engine ends with a space.
pub fn program(exec_options: &str) -> String {
    match container::engine_and_name() {
        Some((engine, name)) => format!("{engine} exec {exec_options}{name} millrace"),
        None => "millrace".to_owned(),
    }
}

/// A command that prints the file.
pub fn cat(file: &Path) -> String {
    match container::engine_and_name() {
        Some((engine, name)) => {
            let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
            format!("{engine} cp {name}:{} - | tar -xO", quoted(&file))
        }
        None => format!("cat {}", quoted(file)),
    }
}

/// The directory of this program, unless the shell finds it by name.
fn directory_missing_from_path() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let found =
        env::split_paths(&env::var_os("PATH")?).find_map(|dir| dir.join("millrace").canonicalize().ok());
    program
        .parent()
        .filter(|_| found.as_ref() != Some(&program))
        .map(Path::to_owned)
}

/// The absolute path as one word of a shell command.
pub fn quoted(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    shell::quoted(&path.to_string_lossy())
}

pub fn print_browser_example(scheme: &str, domain: &str, port: u16) {
    output::announce(&format!(
        r#"
In a browser:
  new EventSource("{scheme}://my-basin.{domain}:{port}/v1/streams/my-stream/records?seq_num=0")
    .addEventListener("batch", (event) => console.log(JSON.parse(event.data).records))"#
    ));
}
