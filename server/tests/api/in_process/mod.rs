//! A node without a network between: races and turns that are hard to bring about from outside.

mod backups;
mod chains;
mod channels;
mod clocks;
mod clouds;
mod copies;
mod damage;
mod deletion;
mod disk_full;
pub mod durable;
mod dying;
mod express;
mod fairness;
mod flood;
mod in_store;
mod live_read;
mod logged;
mod portions;
mod recoveries;
mod segments;
mod sorting;
mod store_outage;
mod task_failures;
mod waiting;
mod writers;
mod zone_segments;
mod zones;
