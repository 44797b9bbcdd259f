//! Explores the models.

use std::process::ExitCode;

use clap::builder::RangedI64ValueParser;
use clap::{Args, Parser, Subcommand, value_parser};
use millrace_model::bucket::{self, BucketModel, COMMANDS_MAX, SNAPSHOTS_MAX};
use millrace_model::explore::{Explored, Model, Outcome, explore};
use millrace_model::lease::{self, LeaseModel};
use millrace_model::retire::{self, RetireModel};
use millrace_model::seal::{self, SealModel};
use millrace_model::speculation::{self, SpeculationModel};

/// Looks at every state that the protocols can come to.
///
/// Status 0: every promise holds in every state; 1: one does not; 2: there are more states than were asked for.
#[derive(Parser)]
#[command(version)]
struct Cli {
    /// All models, if none is named.
    #[command(subcommand)]
    command: Option<Command>,
    /// Give up after so many states: each takes some 200 bytes.
    #[arg(long, global = true, default_value_t = 50_000_000)]
    states_max: usize,
}

#[derive(Subcommand)]
enum Command {
    /// The end of an epoch over three zones.
    Seal {
        /// Leave a rule out; may be given more than once.
        #[arg(long, value_name = "RULE")]
        drop: Vec<seal::Rule>,
        /// Ask for what must never happen only, and not whether the newest owner comes through.
        #[arg(long)]
        safety_only: bool,
        /// No zone is replaced.
        #[arg(long)]
        no_replacement: bool,
    },
    /// Who may answer for a channel while its owner changes.
    Lease {
        /// Leave a rule out; may be given more than once.
        #[arg(long, value_name = "RULE")]
        drop: Vec<lease::Rule>,
    },
    /// The speculative move of a stream.
    Speculation {
        /// Leave a rule out; may be given more than once.
        #[arg(long, value_name = "RULE")]
        drop: Vec<speculation::Rule>,
        #[command(flatten)]
        bounds: SpeculationArgs,
    },
    /// How a channel closes, retires and is reopened.
    Retire {
        /// Leave a rule out; may be given more than once.
        #[arg(long, value_name = "RULE")]
        drop: Vec<retire::Rule>,
    },
    /// The metadata log of a standalone node in a bucket.
    Bucket {
        /// Leave a rule out; may be given more than once.
        #[arg(long, value_name = "RULE")]
        drop: Vec<bucket::Rule>,
        #[command(flatten)]
        bounds: BucketArgs,
    },
    /// The rules that may be left out, and what is broken without each.
    Rules,
}

/// How much happens during a speculative move.
#[derive(Args)]
struct SpeculationArgs {
    /// Records of the stream.
    #[arg(long, value_name = "N", default_value_t = speculation::Bounds::DEFAULT.records, value_parser = at_most(speculation::RECORDS_MAX))]
    records: u8,
    /// Offers that are applied.
    #[arg(long, value_name = "N", default_value_t = speculation::Bounds::DEFAULT.offers, value_parser = at_most(speculation::OFFERS_MAX))]
    offers: u8,
    /// Epochs of each channel that end.
    #[arg(long, value_name = "N", default_value_t = speculation::Bounds::DEFAULT.ends, value_parser = at_most(6))]
    ends: u8,
}

/// How much happens in the bucket.
#[derive(Args)]
struct BucketArgs {
    /// Commands that are proposed.
    #[arg(long, value_name = "N", default_value_t = bucket::Bounds::DEFAULT.commands, value_parser = at_most(COMMANDS_MAX))]
    commands: u8,
    /// States that are written.
    #[arg(long, value_name = "N", default_value_t = bucket::Bounds::DEFAULT.states, value_parser = at_most(SNAPSHOTS_MAX))]
    states: u8,
    /// Processes that are asked to stop.
    #[arg(long, value_name = "N", default_value_t = bucket::Bounds::DEFAULT.stops, value_parser = at_most(3))]
    stops: u8,
}

fn at_most(max: u8) -> RangedI64ValueParser<u8> {
    value_parser!(u8).range(..=i64::from(max))
}

fn main() -> ExitCode {
    let Cli { command, states_max } = Cli::parse();
    let seal = |drop: &[seal::Rule], progress, replacement| {
        let rules = seal::Rules::without(drop);
        let model = SealModel {
            rules,
            progress,
            replacement,
        };
        tell("seal", &model, states_max)
    };
    let lease = |drop: &[lease::Rule]| {
        let rules = lease::Rules::without(drop);
        tell("lease", &LeaseModel { rules }, states_max)
    };
    let speculation = |drop: &[speculation::Rule], bounds| {
        let rules = speculation::Rules::without(drop);
        tell("speculation", &SpeculationModel { rules, bounds }, states_max)
    };
    let retire = |drop: &[retire::Rule]| {
        let rules = retire::Rules::without(drop);
        tell("retire", &RetireModel { rules }, states_max)
    };
    let bucket = |drop: &[bucket::Rule], bounds| {
        let rules = bucket::Rules::without(drop);
        tell("bucket", &BucketModel { rules, bounds }, states_max)
    };
    let status = match command {
        None => {
            let mut status = seal(&[], true, true);
            if status == 0 {
                status = lease(&[]);
            }
            if status == 0 {
                status = speculation(&[], speculation::Bounds::DEFAULT);
            }
            if status == 0 {
                status = retire(&[]);
            }
            if status == 0 {
                status = bucket(&[], bucket::Bounds::DEFAULT);
            }
            status
        }
        Some(Command::Seal {
            drop,
            safety_only,
            no_replacement,
        }) => seal(&drop, !safety_only, !no_replacement),
        Some(Command::Lease { drop }) => lease(&drop),
        Some(Command::Speculation { drop, bounds }) => {
            let bounds = speculation::Bounds {
                records: bounds.records,
                offers: bounds.offers,
                ends: bounds.ends,
            };
            speculation(&drop, bounds)
        }
        Some(Command::Retire { drop }) => retire(&drop),
        Some(Command::Bucket { drop, bounds }) => {
            let bounds = bucket::Bounds {
                commands: bounds.commands,
                states: bounds.states,
                stops: bounds.stops,
            };
            bucket(&drop, bounds)
        }
        Some(Command::Rules) => {
            for rule in seal::Rule::ALL {
                list("seal", rule.name(), rule.says(), rule.promise(), rule.how());
            }
            for rule in lease::Rule::ALL {
                list("lease", rule.name(), rule.says(), rule.promise(), rule.how());
            }
            for rule in speculation::Rule::ALL {
                list(
                    "speculation",
                    rule.name(),
                    rule.says(),
                    rule.promise(),
                    rule.how(),
                );
            }
            for rule in retire::Rule::ALL {
                list("retire", rule.name(), rule.says(), rule.promise(), rule.how());
            }
            for rule in bucket::Rule::ALL {
                list("bucket", rule.name(), rule.says(), rule.promise(), rule.how());
            }
            0
        }
    };
    ExitCode::from(status)
}

/// Prints a rule.
fn list(model: &str, name: &str, says: &str, promise: &str, how: &str) {
    let comma = if how.is_empty() { "" } else { ", " };
    println!("{model:6} {name:24} {says}");
    println!("       without it: {promise}{comma}{how}");
}

/// Explores a model, prints what came of it, and answers the status for it.
fn tell(name: &str, model: &impl Model, states_max: usize) -> u8 {
    let Explored {
        states,
        depth,
        outcome,
    } = explore(model, states_max);
    match outcome {
        Outcome::Holds => {
            println!("{name}: all promises hold in all {states} states; the farthest is {depth} steps away");
            0
        }
        Outcome::Broken(counterexample) => {
            println!("{counterexample}");
            println!("found as state {states}");
            1
        }
        Outcome::TooMany => {
            println!("{name}: no end after {states} states, {depth} steps away; nothing is wrong so far");
            2
        }
    }
}
