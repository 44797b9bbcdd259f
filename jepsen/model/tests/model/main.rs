//! Explores each model with all its rules, and without each of them.

mod lease;
mod moves;
mod seal;
