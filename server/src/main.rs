//! The `millrace` program.

// These macros panic if the stream is closed or full. Use `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
mod allocator;
mod banner;
mod completions;
mod container;
mod data;
mod dev;
mod dev_cluster;
mod dev_locations;
mod environment;
#[cfg(target_os = "macos")]
mod full_sync;
mod health;
mod help;
mod hints;
mod lite;
mod lite_layout;
mod memory;
mod misplaced;
mod moved_data_dir;
mod once;
mod open_files;
mod otel;
#[cfg(test)]
mod reference_pages;
mod serve;
mod server;
mod signals;
mod socket_activation;
#[cfg(test)]
mod suggested_commands;
mod supervisor;

use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use millrace_bench::Console;
use millrace_bench::args::BenchArgs;
use millrace_copy::CopyArgs;
use millrace_server::admin;
use millrace_server::admin::backup::args::BackupArgs;
use millrace_server::admin::command::args::ClusterArgs;
use millrace_server::admin::location::LocationArgs;
use millrace_server::admin::recover::RecoverArgs;
use millrace_server::admin::restore::RestoreArgs;
use millrace_server::admin::storage::args::StorageArgs;
use millrace_server::admin::token::args::TokenArgs;
use millrace_server::admin::top::TopArgs;
use millrace_server::admin::usage::args::UsageArgs;
use millrace_server::output;
use millrace_server_base::env::Env;
use rustix::fs::{OFlags, fcntl_getfl};

use crate::dev::DevArgs;
use crate::lite::LiteArgs;
use crate::server::{MissingSetting, ServerArgs};
use crate::supervisor::watchdog;

/// The text that `--version` prints after the program name.
static VERSION: std::sync::LazyLock<String> =
    std::sync::LazyLock::new(|| version(option_env!("MILLRACE_COMMIT")));

fn version(commit: Option<&str>) -> String {
    let commit = commit.filter(|commit| !commit.is_empty());
    format!(
        "{} ({})",
        env!("CARGO_PKG_VERSION"),
        commit.unwrap_or("unknown commit")
    )
}

/// Durable streams on object storage, compatible with S2.
#[derive(Parser)]
#[command(name = "millrace", version = VERSION.as_str(), about, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a node with default settings, for evaluation and development
    ///
    /// Streams and metadata are stored in the data directory and persist across restarts. Prints example
    /// commands. A single node reads no config file, and of the MILLRACE_* settings only MILLRACE_AUTH, or none
    /// with --ephemeral. The nodes of --nodes inherit the variables.
    Dev(Box<DevArgs>),
    /// Start a node configured by flags, environment variables or a TOML file
    ///
    /// Flags take precedence over environment variables (MILLRACE_*), which take precedence over the config
    /// file.
    #[command(after_help = server::AFTER_HELP, after_long_help = server::AFTER_LONG_HELP)]
    Server(Box<ServerArgs>),
    Lite(Box<LiteArgs>),
    #[command(flatten)]
    Data(Box<data::Command>),
    Copy(Box<CopyArgs>),
    Cluster(Box<ClusterArgs>),
    Storage(Box<StorageArgs>),
    Backup(Box<BackupArgs>),
    Restore(Box<RestoreArgs>),
    Recover(Box<RecoverArgs>),
    Token(Box<TokenArgs>),
    Location(Box<LocationArgs>),
    Usage(Box<UsageArgs>),
    Top(Box<TopArgs>),
    Bench(Box<BenchArgs>),
    Health(health::HealthArgs),
    Completions(completions::CompletionsArgs),
}

fn main() -> ExitCode {
    environment::tidy();
    output::report_panics();
    let arguments = arguments(std::env::args_os());
    let code = match signals::survive_hangup(&arguments).context("failed to handle SIGHUP") {
        Ok(()) if watchdog::is_requested(&arguments) => {
            run_operator(watchdog::run()).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
        }
        Ok(()) => run(parse(&arguments).unwrap_or_else(|error| exit_with(&error))),
        Err(error) => failed(&error),
    };
    output::flush();
    code
}

/// The command line. Called through a link named `lite`, the program is `millrace lite`: some charts for `s2 lite`
/// replace the image's entry point with that word.
fn arguments(given: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments: Vec<_> = given.collect();
    if arguments
        .first()
        .is_some_and(|program| Path::new(program).ends_with("lite"))
    {
        arguments[0] = "lite".into();
        arguments.insert(0, "millrace".into());
    }
    arguments
}

fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let parsed = help::grouped(Cli::command()).try_get_matches_from(arguments);
    parsed
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .map_err(|error| with_example(hints::corrected(error, arguments)))
}

fn run(cli: Cli) -> ExitCode {
    open_files::raise();
    let done = match cli.command {
        Command::Dev(args) => dev::run(*args),
        Command::Server(args) => server::run(*args),
        Command::Lite(args) => lite::run(&args),
        Command::Data(command) => return data::run(*command),
        Command::Copy(args) => run_copy(*args),
        Command::Cluster(args) => match run_operator(admin::command::run(*args, Env::system())) {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Storage(args) => match run_operator(admin::storage::run(*args, Env::system())) {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Backup(args) => match run_operator(admin::backup::run(*args, Env::system())) {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Restore(args) => run_restore(&args),
        Command::Recover(args) => run_recover(&args),
        Command::Token(args) => run_operator(admin::token::run(*args, Env::system())),
        Command::Location(args) => run_operator(admin::location::run(*args, Env::system())),
        Command::Usage(args) => run_operator(admin::usage::run(*args, Env::system())),
        Command::Top(args) => match run_operator(admin::top::run(*args, Env::system())) {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Health(args) => run_operator(health::run(args)),
        Command::Completions(args) => completions::run(args, Cli::command()),
        Command::Bench(args) => run_bench(*args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => match error.downcast_ref::<MissingSetting>() {
            Some(why) => exit_with(&Cli::command().error(ErrorKind::MissingRequiredArgument, why)),
            None => failed(&error),
        },
    }
}

fn failed(error: &anyhow::Error) -> ExitCode {
    output::note(&format!("millrace: {}\n", once::said_once(error)));
    ExitCode::FAILURE
}

/// Adds an example to the error for an invalid duration, or for a switch's value that lacks its `=`.
fn with_example(mut error: clap::Error) -> clap::Error {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let tip = if std::error::Error::source(&error).is_some_and(|it| it.is::<humantime::DurationError>()) {
        "give a duration, such as 500ms, 30s, 10m, 1h or 7d"
    } else if matches!(argument.as_deref(), Some("true" | "false")) {
        "if a switch takes a value, write it as --OPTION=false"
    } else {
        return error;
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// Prints the help, the version or a usage error, and exits. `clap` would wait forever for a blocked standard error,
/// and report success if the help cannot be written.
fn exit_with(error: &clap::Error) -> ! {
    let mut code = error.exit_code();
    if !error.use_stderr() {
        let printed = if is_blocking_terminal(std::io::stdout()) {
            output::written(error.print().and_then(|()| std::io::stdout().flush()))
        } else {
            output::print(&error.to_string())
        };
        if let Err(error) = printed {
            failed(&error);
            code = 1;
        }
    } else if is_blocking_terminal(std::io::stderr()) {
        let _ = error.print();
    } else {
        output::note(&error.to_string());
    }
    output::flush();
    std::process::exit(code)
}

/// Whether `clap` can print there itself, in color.
fn is_blocking_terminal(stream: impl AsFd) -> bool {
    stream.as_fd().is_terminal() && fcntl_getfl(stream).is_ok_and(|flags| !flags.contains(OFlags::NONBLOCK))
}

fn run_bench(args: BenchArgs) -> anyhow::Result<()> {
    let plan = args.plan(Env::system().random_u128() as u64)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let console = Console {
        print: output::print,
        note: output::note,
    };
    runtime.block_on(millrace_bench::run(plan, console))
}

fn run_copy(args: CopyArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let console = millrace_copy::Console {
        print: output::print,
        note: output::note,
    };
    runtime.block_on(millrace_copy::run(args, console))
}

fn run_restore(args: &RestoreArgs) -> anyhow::Result<()> {
    if args.one_stream.stream.is_some() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        return runtime.block_on(admin::restore::run_for_stream(args, Env::system()));
    }
    let settings = server::with_file(&args.settings, args.config.as_deref())?;
    let config = serve::resolve(settings, serve::Mode::Server)?;
    run_operator(admin::restore::run(args, &config, Env::system()))
}

fn run_recover(args: &RecoverArgs) -> anyhow::Result<()> {
    let settings = server::with_file(&args.settings, args.config.as_deref())?;
    let config = serve::resolve(settings, serve::Mode::Server)?;
    run_operator(admin::recover::run(args, config, serve::surroundings()))
}

fn run_operator<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(command)
}

#[cfg(test)]
mod tests {
    use clap::Args;
    use millrace_server_node::config::Settings;

    use super::*;

    /// What the program prints for a help or version flag, in a terminal of 100 columns.
    fn printed(arguments: &[&str]) -> String {
        let program = ["millrace"].iter().chain(arguments);
        let parsed = Cli::command().term_width(100).try_get_matches_from(program);
        parsed.unwrap_err().to_string()
    }

    #[test]
    fn short_server_help_fits_two_screens() {
        let help = printed(&["server", "-h"]);
        assert!(help.lines().count() <= 60, "{help}");
        assert!(help.contains("--store <URL>"), "{help}");
        assert!(help.contains("millrace server --help"), "{help}");
    }

    #[test]
    fn long_server_help_lists_every_setting_under_a_heading() {
        let help = printed(&["server", "--help"]);
        assert!(help.contains("--chain-rows <N>"), "{help}");
        let settings = Settings::augment_args(clap::Command::new("server"));
        for setting in settings.get_arguments() {
            assert!(setting.get_help_heading().is_some(), "{}", setting.get_id());
        }
    }

    #[test]
    fn every_option_that_takes_a_time_is_refused_with_an_example() {
        let duration = clap::builder::ValueParser::new(humantime::parse_duration).type_id();
        let (mut commands, mut checked) = (vec![Cli::command()], 0);
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            for arg in command.get_arguments() {
                let name = arg.get_value_names().map_or("", |names| names[0].as_str());
                let is_time = ["DURATION", "TIME", "POSITION", "YYYY"]
                    .iter()
                    .any(|it| name.starts_with(it));
                if is_time || arg.get_value_parser().type_id() == duration {
                    let option = format!("--{}=soon", arg.get_long().unwrap());
                    let error = command
                        .clone()
                        .try_get_matches_from(["millrace", &option])
                        .unwrap_err();
                    let error = with_example(error).to_string();
                    assert!(error.contains("such as"), "{error}");
                    checked += 1;
                }
            }
        }
        assert!(checked > 40, "{checked}");
    }

    #[test]
    fn version_names_the_commit() {
        let number = env!("CARGO_PKG_VERSION");
        assert_eq!(version(Some("abc1234")), format!("{number} (abc1234)"));
        for unknown in [None, Some("")] {
            assert_eq!(version(unknown), format!("{number} (unknown commit)"));
        }
        assert_eq!(
            printed(&["--version"]),
            format!("millrace {}\n", VERSION.as_str())
        );
    }

    #[test]
    fn a_link_named_lite_runs_that_command() {
        let resolved = |given: &[&str]| arguments(given.iter().map(OsString::from));
        for link in ["lite", "/usr/local/bin/lite"] {
            assert_eq!(resolved(&[link, "--port=1"]), ["millrace", "lite", "--port=1"]);
        }
        assert_eq!(resolved(&["./s2", "lite"]), ["./s2", "lite"]);
        assert_eq!(resolved(&["satellite", "dev"]), ["satellite", "dev"]);
    }
}
