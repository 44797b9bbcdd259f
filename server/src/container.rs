//! What differs when the program runs in Millrace's container image, which has no shell.

use std::net::{Ipv4Addr, SocketAddr};

use millrace_server_node::config::HTTP_ADDR_DEFAULT;

pub fn is_image() -> bool {
    std::env::var_os("MILLRACE_CONTAINER").is_some()
}

/// In the image, the default port on all addresses, because a published port does not reach the loopback address.
pub fn http_addr() -> Option<SocketAddr> {
    is_image().then(|| (Ipv4Addr::UNSPECIFIED, HTTP_ADDR_DEFAULT.port()).into())
}

/// In the image, the host's container engine and its name for this container.
pub fn engine_and_name() -> Option<(&'static str, String)> {
    is_image().then(|| {
        let engine = if std::env::var_os("container").is_some_and(|it| it == "podman") {
            "podman"
        } else {
            "docker"
        };
        // The default host name is the container's ID.
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let host = host.trim();
        let is_id = host.len() == 12 && host.bytes().all(|byte| byte.is_ascii_hexdigit());
        (engine, if is_id { host } else { "CONTAINER" }.to_owned())
    })
}

/// In the image, the command line that the container was started with. `--flag=value` counts as two words.
pub fn command_line() -> Vec<String> {
    let text = is_image().then(|| std::fs::read_to_string("/proc/1/cmdline").ok());
    let text = text.flatten().unwrap_or_default();
    let words = text
        .split('\0')
        .flat_map(|word| word.splitn(if word.starts_with("--") { 2 } else { 1 }, '='));
    words.map(str::to_owned).collect()
}
