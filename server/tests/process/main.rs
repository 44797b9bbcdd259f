//! Tests of the `millrace` program as a process: starts, kills, clusters, storage commands and upgrades.

mod backup;
mod cluster;
mod copy;
mod crash;
mod data;
mod exposure;
mod in_store;
mod locations;
mod monitoring;
mod operate;
mod port;
mod queues;
mod recover;
mod start;
mod storage;
mod supervised;
mod support;
mod traces;
mod upgrade;
mod watches;
mod work;
