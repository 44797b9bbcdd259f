//! Translates the options and variables of `s2 lite` into Millrace's settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytesize::ByteSize;
use millrace_server_node::config::{MetadataMode, Settings};

use super::location::Location;
use super::{LiteArgs, Variables, aws, log};
use crate::lite_layout::OWN_DIRECTORY;

const FLUSH_INTERVAL: &str = "SL8_FLUSH_INTERVAL";
const INFLIGHT_DEFAULT: ByteSize = ByteSize::mib(128);
/// The range of `append-bytes-in-flight`. `s2 lite` takes any size.
const INFLIGHT_MIN: ByteSize = ByteSize::mib(4);
const INFLIGHT_MAX: ByteSize = ByteSize::mib(4095);

/// What `millrace lite` is to do.
pub struct Plan {
    pub settings: Settings,
    /// Where data of `s2 lite` prevents the start.
    pub search: Vec<Location>,
    pub warnings: Vec<String>,
}

/// `own` holds Millrace's settings from flags, variables and the config file. They replace the defaults of `s2 lite`,
/// but must agree with its explicit options.
pub fn translate(args: &LiteArgs, own: Settings, variables: &Variables) -> anyhow::Result<Plan> {
    let mut warnings = Vec::new();
    let main = main_location(args, variables, &mut warnings)?;
    let wal = wal_location(args, variables, &mut warnings)?;
    let translated = Settings {
        http_addr: Some(http_addr(args.port, &own)?),
        init_file: init_file(args, &own, variables)?,
        append_bytes_in_flight: Some(inflight_bytes(args, &own, &mut warnings)?),
        linger: linger(&own, variables, &mut warnings)?,
        console: Some(!args.no_dashboard && own.console.unwrap_or(true)),
        log: log_filter(&own, variables, &mut warnings),
        ..storage(main.as_ref(), &own)?
    };
    let search = if args.ignore_s2_lite_data {
        Vec::new()
    } else {
        main.into_iter().chain(wal).collect()
    };
    Ok(Plan {
        settings: translated.over(own),
        search,
        warnings,
    })
}

fn main_location(
    args: &LiteArgs,
    variables: &Variables,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Option<Location>> {
    let path = args.path.as_deref();
    if let Some(bucket) = &args.bucket {
        aws::check(variables, warnings)?;
        Location::bucket("--bucket", bucket, path, variables.clone()).map(Some)
    } else if let Some(root) = &args.local_root {
        Location::directory(root, path).map(Some)
    } else {
        warnings.push("all data is kept in memory and lost on exit; set --bucket or --local-root".into());
        Ok(None)
    }
}

fn wal_location(
    args: &LiteArgs,
    variables: &Variables,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Option<Location>> {
    let path = args.path.as_deref();
    let (flag, location) = if let Some(bucket) = &args.wal_bucket {
        let flag = "--wal-bucket";
        (
            flag,
            Location::bucket(flag, bucket, path, aws::for_wal(variables)?)?,
        )
    } else if let Some(root) = &args.wal_local_root {
        ("--wal-local-root", Location::directory(root, path)?)
    } else {
        return Ok(None);
    };
    warnings.push(format!(
        "nothing is written to {flag}: appends go to --bucket or --local-root, and have the latency of that \
         store"
    ));
    Ok(Some(location))
}

fn storage(location: Option<&Location>, own: &Settings) -> anyhow::Result<Settings> {
    ensure!(
        own.cluster_addr.is_none(),
        "`millrace lite` is a standalone node: remove the setting cluster-addr, or use `millrace server`"
    );
    ensure!(
        own.store.is_none(),
        "`millrace lite` takes its store from --bucket or --local-root: remove the setting store, or use \
         `millrace server`"
    );
    let mut settings = Settings::default();
    let (metadata, mode) = match location {
        Some(Location::Directory(directory)) => {
            let data_dir = Some(directory.join(OWN_DIRECTORY));
            settings.data_dir = agreed(("--local-root", data_dir), ("data-dir", own.data_dir.clone()))?;
            (MetadataMode::Disk, "--local-root")
        }
        Some(Location::Bucket { url, .. }) => {
            settings.store = Some(format!("{url}{OWN_DIRECTORY}"));
            (MetadataMode::Store, "--bucket")
        }
        None => {
            ensure!(
                own.data_dir.is_none(),
                "the setting data-dir does not make `millrace lite` keep its data: use --local-root instead, \
                 or remove data-dir to run in memory"
            );
            settings.store = Some("memory://".into());
            (MetadataMode::Store, "running in memory")
        }
    };
    ensure!(
        own.metadata.is_none_or(|own| own == metadata),
        "the setting metadata conflicts with {mode}: remove it, or use `millrace server`"
    );
    settings.metadata = Some(metadata);
    Ok(settings)
}

/// `http-addr` may choose the interface for `--port`.
fn http_addr(port: Option<u16>, own: &Settings) -> anyhow::Result<SocketAddr> {
    let has_tls = own.tls_cert.is_some() || own.tls_self == Some(true);
    let default = if has_tls { 443 } else { 80 };
    let own_port = own.http_addr.map(|addr| addr.port());
    let port = agreed(("--port", port), ("http-addr", own_port))?.unwrap_or(default);
    Ok(own.http_addr.unwrap_or((Ipv4Addr::UNSPECIFIED, port).into()))
}

fn init_file(args: &LiteArgs, own: &Settings, variables: &Variables) -> anyhow::Result<Option<PathBuf>> {
    // Both programs have the flag, and it takes precedence over the variables of both.
    let given = args.settings.init_file.as_deref();
    if given.is_some() && given != variables.get("MILLRACE_INIT_FILE").map(Path::new) {
        return Ok(given.map(Path::to_owned));
    }
    let name = "S2LITE_INIT_FILE";
    let file = variables.get(name).map(PathBuf::from);
    agreed((name, file), ("init-file", own.init_file.clone()))
}

fn inflight_bytes(args: &LiteArgs, own: &Settings, warnings: &mut Vec<String>) -> anyhow::Result<ByteSize> {
    let flag = "--append-inflight-bytes";
    let setting = ("append-bytes-in-flight", own.append_bytes_in_flight);
    let size = agreed((flag, args.append_inflight_bytes), setting)?.unwrap_or(INFLIGHT_DEFAULT);
    let supported = size.clamp(INFLIGHT_MIN, INFLIGHT_MAX);
    if args.append_inflight_bytes.is_none() || size == supported {
        return Ok(size);
    }
    warnings.push(format!(
        "{flag} {size} is outside the supported range; using {supported}"
    ));
    Ok(supported)
}

/// The only one of SlateDB's settings that has a counterpart.
fn linger(
    own: &Settings,
    variables: &Variables,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Option<Duration>> {
    for name in variables.keys() {
        if name.starts_with("SL8_") && name != FLUSH_INTERVAL {
            warnings.push(format!("ignoring {name}: Millrace does not use SlateDB"));
        }
    }
    let interval = variables.get(FLUSH_INTERVAL).map(|text| {
        humantime::parse_duration(text)
            .with_context(|| format!("invalid {FLUSH_INTERVAL} {text:?} (expected a duration such as 50ms)"))
    });
    agreed((FLUSH_INTERVAL, interval.transpose()?), ("linger", own.linger))
}

/// `RUST_LOG` is often set for every process. So it yields to `log`, and an invalid value does not stop the start.
fn log_filter(own: &Settings, variables: &Variables, warnings: &mut Vec<String>) -> Option<String> {
    let rust_log = variables.get("RUST_LOG").filter(|_| own.log.is_none())?;
    let filter = log::filter(rust_log);
    if filter.is_none() {
        warnings.push(format!(
            "ignoring RUST_LOG {rust_log:?}: it is not a valid log filter"
        ));
    }
    filter
}

/// The value that an option of `s2 lite` or a setting of Millrace gives, each with its name.
fn agreed<T: PartialEq + std::fmt::Debug>(
    (option, theirs): (&str, Option<T>),
    (setting, ours): (&str, Option<T>),
) -> anyhow::Result<Option<T>> {
    match (theirs, ours) {
        (Some(theirs), Some(ours)) if theirs != ours => bail!(
            "{option} ({theirs:?}) conflicts with the setting {setting} ({ours:?}), which was given as a \
             flag, as MILLRACE_{} or in the config file: remove one of them",
            setting.to_uppercase().replace('-', "_")
        ),
        (theirs, ours) => Ok(theirs.or(ours)),
    }
}
