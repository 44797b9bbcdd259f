//! Tests of the stores, the codecs and the group.

mod codecs;
mod crash;
mod draft;
pub(crate) mod every_field;
mod failure;
mod forwarding;
mod keep;
mod keep_scripts;
mod kept;
mod power;
mod reader;
mod replicas;
mod suite;
mod upgrade;
mod version;
mod voting;
