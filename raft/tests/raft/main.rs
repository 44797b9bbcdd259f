//! Tests of the metadata group through its public interface, and of the order of its modules.

mod cluster;
mod crowding;
mod group;
mod support;
mod tcp;
