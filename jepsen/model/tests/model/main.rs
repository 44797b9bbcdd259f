//! Explores each model with all its rules, and without each of them.

mod bucket;
mod lease;
mod retire;
mod seal;
mod speculation;
