//! Several nodes of one cell, over real connections: in one process, or each in its own.

mod access_tokens;
mod admin;
mod alone;
mod audit;
#[path = "../support/backed_up.rs"]
mod backed_up;
mod backups;
mod behind;
mod broken_disk;
mod busy;
mod caches;
mod cell;
mod certificates;
mod clocks;
mod cut_off;
mod disk_full;
mod encryption;
mod express;
mod failover;
mod forwarding;
mod frontends;
mod health;
mod imports;
mod limits;
mod moves;
mod not_applied;
mod own_flush;
mod pages;
mod paused;
mod processes;
mod quotas;
mod renewal;
mod resend;
mod restore;
mod retire;
mod security;
mod speculation;
mod status;
#[path = "../support/stored.rs"]
mod stored;
mod top;
mod traces;
mod upgrade;
mod usage;
mod wire;
mod workers;
