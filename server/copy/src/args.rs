//! The command line of `millrace copy`.

#![allow(rustdoc::bare_urls, reason = "doc comments here are also the help text")]

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use millrace_api::name::{BasinName, StreamName};
use millrace_http_client::{Settings, Side};

use crate::select::Name;

/// Copy basins and streams from another S2 endpoint, such as `s2 lite`
///
/// Keeps sequence numbers, timestamps, headers, configurations and fencing tokens, and verifies the records by
/// hash. The source is not changed. Run the command again to resume it. Copied streams stay closed to clients
/// until the cut-over: stop all writes to the source, then run with --finish. Exits with status 1 if a stream
/// could not be copied.
#[derive(Args, Default)]
pub struct CopyArgs {
    /// URL of the source, such as http://localhost:8080 or https://a.s2.dev
    #[arg(value_name = "FROM")]
    from: String,

    /// URL of the target
    #[arg(value_name = "TO")]
    to: String,

    /// Keep copying new basins, streams and records until interrupted, or until the cut-over
    #[arg(long, group = "mode")]
    follow: bool,

    /// Cut over: copy the rest, then open the streams at the target
    ///
    /// Refused while the source is being written to, or if a stream cannot be copied. Removes the copies of
    /// streams that were deleted at the source. Can be repeated.
    #[arg(long, group = "mode")]
    finish: bool,

    /// Show what is left to copy, and change nothing
    #[arg(long, group = "mode")]
    status: bool,

    /// Delete the target's unfinished copies and release its basins, without contacting the source
    ///
    /// Point clients away from the target first: they could create streams under the freed names.
    #[arg(long, group = "mode")]
    abandon: bool,

    /// Copy only this basin; can be repeated [default: all except millrace-audit]
    #[arg(long = "basin", value_name = "BASIN", value_parser = |name: &str| BasinName::new(name))]
    pub(crate) basins: Vec<BasinName>,

    /// Leave out this basin or stream; can be repeated
    #[arg(long, value_name = "BASIN[/STREAM]", value_parser = Name::parse)]
    pub(crate) exclude: Vec<Name>,

    /// TOML file with the keys of encrypted streams: "BASIN" = "KEY" or "BASIN/STREAM" = "KEY"
    #[arg(long, value_name = "FILE")]
    pub(crate) keys: Option<PathBuf>,

    /// Copy a stream from the start if it was deleted and created again at the source, or failed verification
    ///
    /// This deletes its unfinished copy. Without the flag, such a stream is an error.
    #[arg(long, conflicts_with = "renumber")]
    pub(crate) recopy: bool,

    /// Number each stream's records from 0, using ordinary appends
    ///
    /// Required to copy trimmed streams to a target other than Millrace. The target's streams are open to
    /// clients during such a copy.
    #[arg(long)]
    pub(crate) renumber: bool,

    /// Streams to copy at once, from 1 to 256
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) jobs: u16,

    /// How long to retry after temporary errors without any progress; --follow never gives up
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    pub(crate) retry_for: Duration,

    /// How long the source must stay unchanged before --finish opens the streams
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = humantime::parse_duration)]
    pub(crate) quiet_for: Duration,

    /// Print the result as one line of JSON; with --follow, also one after each pass over all streams
    #[arg(long)]
    pub(crate) json: bool,

    /// Access token for the source
    #[arg(
        long,
        value_name = "TOKEN",
        env = "MILLRACE_FROM_TOKEN",
        hide_env_values = true,
        help_heading = "Source"
    )]
    from_token: Option<String>,

    /// File with the access token for the source; takes precedence over --from-token
    #[arg(long, value_name = "FILE", help_heading = "Source")]
    from_token_file: Option<PathBuf>,

    /// Basin endpoint of the source; `{basin}` is replaced with the basin name [default: FROM, or S2's for
    /// https://a.s2.dev]
    #[arg(long, value_name = "URL", help_heading = "Source")]
    from_basin_url: Option<String>,

    /// CA certificates (PEM) to trust for the source, instead of the system's
    #[arg(long, value_name = "FILE", help_heading = "Source")]
    from_ca: Option<PathBuf>,

    /// Skip TLS certificate verification for the source
    #[arg(long, conflicts_with = "from_ca", help_heading = "Source")]
    from_insecure: bool,

    /// Access token for the target
    #[arg(
        long,
        value_name = "TOKEN",
        env = "MILLRACE_TO_TOKEN",
        hide_env_values = true,
        help_heading = "Target"
    )]
    to_token: Option<String>,

    /// File with the access token for the target; takes precedence over --to-token
    #[arg(long, value_name = "FILE", help_heading = "Target")]
    to_token_file: Option<PathBuf>,

    /// Basin endpoint of the target; `{basin}` is replaced with the basin name [default: TO, or S2's for
    /// https://a.s2.dev]
    #[arg(long, value_name = "URL", help_heading = "Target")]
    to_basin_url: Option<String>,

    /// CA certificates (PEM) to trust for the target, instead of the system's
    #[arg(long, value_name = "FILE", help_heading = "Target")]
    to_ca: Option<PathBuf>,

    /// Skip TLS certificate verification for the target
    #[arg(long, conflicts_with = "to_ca", help_heading = "Target")]
    to_insecure: bool,

    #[arg(skip)]
    pub(crate) only_stream: Option<StreamName>,

    #[arg(skip)]
    pub(crate) original_name: Option<StreamName>,
}

/// The target of [`CopyArgs::for_stream`].
pub struct Target {
    pub url: String,
    pub token: Option<String>,
    pub token_file: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub keys: Option<PathBuf>,
    /// The stream's name in the backup, under which `keys` has its key.
    pub original_name: StreamName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Once,
    Follow,
    Finish,
    Status,
    Abandon,
}

impl CopyArgs {
    /// Copies and opens one stream of a source that has no writers, and leaves the rest of its basin alone.
    pub fn for_stream(
        from: String,
        from_token: String,
        to: Target,
        stream: StreamName,
        basin: BasinName,
        json: bool,
    ) -> Self {
        Self {
            from,
            from_token: Some(from_token),
            to: to.url,
            to_token: to.token,
            to_token_file: to.token_file,
            to_ca: to.ca,
            keys: to.keys,
            basins: vec![basin],
            only_stream: Some(stream),
            original_name: Some(to.original_name),
            finish: true,
            jobs: 1,
            retry_for: Duration::from_secs(120),
            json,
            ..Self::default()
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        let flags = [
            (self.follow, Mode::Follow),
            (self.finish, Mode::Finish),
            (self.status, Mode::Status),
            (self.abandon, Mode::Abandon),
        ];
        let given = flags.into_iter().find(|(given, _)| *given);
        given.map_or(Mode::Once, |(_, mode)| mode)
    }

    pub(crate) fn source(&self) -> Settings<'_> {
        Settings {
            side: Side::Source,
            url: &self.from,
            basin_url: self.from_basin_url.as_deref(),
            token: self.from_token.as_deref(),
            token_file: self.from_token_file.as_deref(),
            ca: self.from_ca.as_deref(),
            insecure: self.from_insecure,
        }
    }

    pub(crate) fn target(&self) -> Settings<'_> {
        Settings {
            side: Side::Target,
            url: &self.to,
            basin_url: self.to_basin_url.as_deref(),
            token: self.to_token.as_deref(),
            token_file: self.to_token_file.as_deref(),
            ca: self.to_ca.as_deref(),
            insecure: self.to_insecure,
        }
    }
}
