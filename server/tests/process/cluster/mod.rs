//! Clusters whose nodes are processes of their own.

mod admin;
mod broken_disk;
mod certificates;
mod express;
mod health;
mod kills;
mod node_down;
mod paused;
mod renewal;
