//! Tests of the model, on a state in memory.

mod basins;
mod chain;
mod channels;
mod churn;
mod durable;
mod flush;
mod frontends;
mod import;
mod index;
mod marks;
mod merge;
mod moves;
mod offers;
mod placement;
mod producers;
mod quotas;
mod random;
mod random_durable;
mod random_index;
mod retire;
mod security;
mod segments;
mod streams;
mod tokens;
mod usage;
mod workers;
