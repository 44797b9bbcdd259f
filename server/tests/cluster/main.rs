//! Several nodes of one cell, in the test's process.

mod access_tokens;
mod alone;
mod audit;
mod backups;
mod behind;
mod busy;
mod caches;
#[path = "../cell/mod.rs"]
mod cell;
mod churn;
mod clocks;
mod cut_off;
mod disk_full;
mod encryption;
mod failover;
mod forwarding;
mod frontends;
mod health;
mod imports;
mod moves;
mod not_applied;
mod overview;
mod own_flush;
mod pages;
mod quotas;
mod resend;
mod restore;
mod retire;
mod security;
mod speculation;
mod status;
mod top;
mod traces;
mod upgrade;
mod usage;
mod workers;
