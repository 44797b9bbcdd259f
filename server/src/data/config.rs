//! The configuration options that `millrace create` and `millrace update` share.

use anyhow::{Context, Result};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use millrace_api::config::{Cipher, Patch, TimestampingMode};
use millrace_api::json::{
    BasinReconfiguration, DeleteOnEmptyReconfiguration, RetentionPolicy, StreamReconfiguration,
    TimestampingReconfiguration,
};
use millrace_api::name::ClassName;
use serde::de::DeserializeOwned;

use super::describe::duration;
use super::failure::{self, Exit};

const DEFAULT: &str = "default";

// No doc comment: it could replace a command's description.
#[derive(Args)]
pub struct ConfigArgs {
    /// How long records are kept, such as 30d, or `infinite`
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    retention: Option<Patch<RetentionPolicy>>,

    /// Storage class: `standard` or `express`
    #[arg(long, value_name = "CLASS", hide_possible_values = true,
          value_parser = one_of::<ClassName>(&["standard", "express"]))]
    storage_class: Option<Patch<ClassName>>,

    /// Source of records' timestamps: `client-prefer`, `client-require` or `arrival`
    #[arg(long, value_name = "MODE", hide_possible_values = true,
          value_parser = one_of::<TimestampingMode>(&["client-prefer", "client-require", "arrival"]))]
    timestamping_mode: Option<Patch<TimestampingMode>>,

    /// Allow timestamps in the future
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          hide_possible_values = true, value_parser = switch())]
    timestamping_uncapped: Option<Patch<bool>>,

    /// Delete a stream that has been empty for this long, such as 1d, or `never`
    #[arg(long, value_name = "DURATION", value_parser = min_age)]
    delete_on_empty: Option<Patch<u64>>,

    /// For a basin: create a missing stream when it is appended to
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          hide_possible_values = true, value_parser = switch())]
    create_stream_on_append: Option<Patch<bool>>,

    /// For a basin: create a missing stream when it is read
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          hide_possible_values = true, value_parser = switch())]
    create_stream_on_read: Option<Patch<bool>>,

    /// For a basin: encrypt its new streams with `aegis-256`, `aes-256-gcm` or `none`
    #[arg(long, hide_possible_values = true,
          value_parser = one_of::<Cipher>(&["aegis-256", "aes-256-gcm", "none"]))]
    cipher: Option<Patch<Cipher>>,
}

impl ConfigArgs {
    /// The end of a confirmation, which spells out the durations because `30M` is months and `30m` minutes.
    pub fn durations(&self) -> String {
        let mut text = String::new();
        if let Some(Patch::Set(RetentionPolicy::Age(secs))) = self.retention {
            text += &format!("; retention: {}", duration(secs));
        }
        if let Some(Patch::Set(secs @ 1..)) = self.delete_on_empty {
            text += &format!("; delete on empty: {}", duration(secs));
        }
        text
    }

    pub fn retention(&self) -> Patch<RetentionPolicy> {
        self.retention.unwrap_or_default()
    }

    pub fn for_basin(&self) -> BasinReconfiguration {
        BasinReconfiguration {
            default_stream_config: unless_empty(self.stream_fields()),
            stream_cipher: self.cipher.unwrap_or_default(),
            create_stream_on_append: self.create_stream_on_append.map(|it| it == Patch::Set(true)),
            create_stream_on_read: self.create_stream_on_read.map(|it| it == Patch::Set(true)),
        }
    }

    pub fn for_stream(&self) -> failure::Result<StreamReconfiguration> {
        if self.create_stream_on_append.is_some()
            || self.create_stream_on_read.is_some()
            || self.cipher.is_some()
        {
            return Err(Exit::Invalid.because(
                "--create-stream-on-append, --create-stream-on-read and --cipher apply only to a basin",
            ));
        }
        Ok(self.stream_fields())
    }

    fn stream_fields(&self) -> StreamReconfiguration {
        StreamReconfiguration {
            queue: None,
            storage_class: self.storage_class.clone().unwrap_or_default(),
            retention_policy: self.retention.unwrap_or_default(),
            timestamping: unless_empty(TimestampingReconfiguration {
                mode: self.timestamping_mode.unwrap_or_default(),
                uncapped: self.timestamping_uncapped.unwrap_or_default(),
            }),
            delete_on_empty: match self.delete_on_empty.unwrap_or_default() {
                Patch::Clear => Patch::Clear,
                min_age_secs => unless_empty(DeleteOnEmptyReconfiguration { min_age_secs }),
            },
        }
    }
}

fn unless_empty<T: Default + PartialEq>(change: T) -> Patch<T> {
    if change == T::default() {
        Patch::Keep
    } else {
        Patch::Set(change)
    }
}

fn one_of<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = Patch<T>>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names.iter().copied().chain([DEFAULT])).try_map(|name| match name.as_str() {
        DEFAULT | "none" => Ok(Patch::Clear),
        _ => serde_json::from_value(name.into()).map(Patch::Set),
    })
}

fn switch() -> impl TypedValueParser<Value = Patch<bool>> {
    PossibleValuesParser::new(["true", "false", DEFAULT])
        .map(|word| word.parse().map_or(Patch::Clear, Patch::Set))
}

fn retention(text: &str) -> Result<Patch<RetentionPolicy>> {
    Ok(match text {
        DEFAULT => Patch::Clear,
        "infinite" => Patch::Set(RetentionPolicy::Infinite {}),
        _ => Patch::Set(RetentionPolicy::Age(seconds(text).context(
            "expected `infinite`, or a duration of at least a second, such as 12h or 30d",
        )?)),
    })
}

fn min_age(text: &str) -> Result<Patch<u64>> {
    Ok(match text {
        DEFAULT => Patch::Clear,
        "never" => Patch::Set(0),
        _ => Patch::Set(
            seconds(text)
                .context("expected `never`, or a duration of at least a second, such as 12h or 30d")?,
        ),
    })
}

pub fn seconds(text: &str) -> Result<u64> {
    let secs = humantime::parse_duration(text).ok().map(|it| it.as_secs());
    secs.filter(|secs| *secs > 0)
        .context("expected a duration of at least a second, such as 12h or 30d")
}
