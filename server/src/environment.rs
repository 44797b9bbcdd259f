//! Corrects environment variables that came from files with stray line breaks or empty values, or from a platform, and
//! finds misspelled ones.

use std::ffi::OsStr;

use millrace_api::text;

/// Prefixes of the variables that this program and the clients of object stores read.
const OURS: [&str; 12] = [
    "MILLRACE_",
    "AWS_",
    "GOOGLE_",
    "AZURE_",
    "S2_",
    "S2LITE_",
    "SL8_",
    // Clients of object stores read these by themselves: where a cloud's metadata service is, and which authorities to
    // trust.
    "GCE_METADATA_",
    "IDENTITY_",
    "AZURITE_",
    "SSL_CERT_",
    // The exporter of traces reads these.
    "OTEL_",
];

const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// Removes empty variables, and white space around values. Compose and systemd write an empty text for a variable that
/// should not be set. A secret from a file, or a file with the line ends of Windows, leaves a line break behind a
/// value.
///
/// Call it first of all: the environment belongs to the whole process.
#[allow(unsafe_code, reason = "whoever else reads the environment reads it later")]
pub fn tidy() {
    for (name, value) in std::env::vars_os() {
        match tidied(&name, &value) {
            None => {}
            // SAFETY: nothing of this program runs yet, and the threads of its allocator read no variables.
            Some("") => unsafe { std::env::remove_var(name) },
            // SAFETY: as above.
            Some(meant) => unsafe { std::env::set_var(name, meant) },
        }
    }
    if let Some(hosts) = no_proxy(|name| std::env::var(name).ok()) {
        // SAFETY: as above.
        unsafe { std::env::set_var("NO_PROXY", hosts) };
    }
}

/// Fails if a variable looks like a misspelled setting, since the node would run without its tokens, store or backups.
/// Other unknown names pass, because platforms set some, and a newer release may have more settings.
pub fn refuse_misspelled(settings: &clap::Command) -> anyhow::Result<()> {
    for (name, _) in std::env::vars_os() {
        if let Some(meant) = name.to_str().and_then(|name| meant_by(name, settings)) {
            anyhow::bail!(
                "unknown variable {}: rename it to {meant}, or unset it",
                name.display()
            );
        }
    }
    Ok(())
}

/// The variable of the setting that differs from an unknown `name` by one typing error, or by `_URL` at its end.
fn meant_by<'a>(name: &str, settings: &'a clap::Command) -> Option<&'a str> {
    let variables = || {
        settings
            .get_arguments()
            .filter_map(|arg| Some((arg, arg.get_env()?.to_str()?)))
    };
    if !name.starts_with("MILLRACE_") || variables().any(|(_, known)| known == name) {
        return None;
    }
    let near = variables().find(|(arg, known)| {
        let is_url = arg.get_value_names().is_some_and(|names| names == ["URL"]);
        strsim::osa_distance(name, known) == 1 || (is_url && name.strip_suffix("_URL") == Some(known))
    });
    near.map(|(_, known)| known)
}

/// `NO_PROXY` with this machine added, if a proxy is set. A proxy cannot reach a store or a collector on loopback.
fn no_proxy(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let either = |name: &str| variable(name).or_else(|| variable(&name.to_ascii_lowercase()));
    ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"]
        .into_iter()
        .find_map(either)?;
    match either("NO_PROXY") {
        Some(given) if !given.is_empty() => Some(format!("{given},{LOOPBACK}")),
        _ => Some(LOOPBACK.to_owned()),
    }
}

/// The corrected value, empty if the variable is to be removed. `None` if nothing is wrong.
fn tidied<'a>(name: &OsStr, value: &'a OsStr) -> Option<&'a str> {
    let name = name.to_str()?;
    let value = value.to_str()?;
    let meant = text::trim(value);
    let is_ours = OURS.iter().any(|prefix| name.starts_with(prefix));
    (is_ours && (meant.is_empty() || meant != value)).then_some(meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_never_reached_through_a_proxy() {
        let excluded = |set: &[(&str, &str)]| {
            let value = |name: &str| set.iter().find(|(known, _)| *known == name);
            no_proxy(|name| value(name).map(|(_, value)| (*value).to_owned()))
        };
        let proxy = ("http_proxy", "http://proxy:3128");
        assert_eq!(excluded(&[]), None);
        assert_eq!(excluded(&[proxy]).as_deref(), Some(LOOPBACK));
        assert_eq!(
            excluded(&[proxy, ("no_proxy", ".svc")]),
            Some(format!(".svc,{LOOPBACK}"))
        );
    }

    /// Kubernetes sets variables for each service, such as `MILLRACE_STORE_PORT` for one named `millrace-store`.
    #[test]
    fn no_setting_has_the_name_of_a_kubernetes_service_link() {
        let mut commands = vec![<crate::Cli as clap::CommandFactory>::command()];
        while let Some(command) = commands.pop() {
            for name in command.get_arguments().filter_map(|arg| arg.get_env()?.to_str()) {
                let is_link =
                    name.ends_with("_PORT") || name.contains("_PORT_") || name.contains("_SERVICE_");
                assert!(!is_link, "{name}");
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn only_names_close_to_a_setting_are_taken_for_misspellings() {
        let cli = <crate::Cli as clap::CommandFactory>::command();
        let meant = |name| {
            meant_by(
                &format!("MILLRACE_{name}"),
                cli.find_subcommand("server").unwrap(),
            )
        };
        for (name, setting) in [
            ("AUHT", "AUTH"),
            ("BACKUPS", "BACKUP"),
            ("STORE_URL", "STORE"),
            ("DATADIR", "DATA_DIR"),
        ] {
            assert_eq!(meant(name), Some(format!("MILLRACE_{setting}").as_str()));
        }
        for name in [
            "AUTH",
            "PORT",
            "URL",
            "TOKEN",
            "CACHE",
            "ROOT",
            "CLUSTER_URL",
            "STORE_PORT",
            "JOB_TAG",
        ] {
            assert_eq!(meant(name), None, "{name}");
        }
    }

    #[test]
    fn a_variable_says_what_is_in_it_and_an_empty_one_nothing() {
        let tidied = |name: &str, value| tidied(name.as_ref(), OsStr::new(value));
        assert_eq!(tidied("MILLRACE_PEERS", ""), Some(""));
        assert_eq!(tidied("AWS_ACCESS_KEY_ID", " \r"), Some(""));
        assert_eq!(tidied("AWS_SECRET_ACCESS_KEY", "secret\n"), Some("secret"));
        assert_eq!(tidied("MILLRACE_ZONE", "eu 1"), None);
        assert_eq!(tidied("SSL_CERT_FILE", ""), Some(""));
        assert_eq!(tidied("PATH", ""), None);
    }
}
