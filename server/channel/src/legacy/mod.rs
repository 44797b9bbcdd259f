//! Stream moves at cluster version 2, which carry unflushed records through the metadata.

pub(crate) mod brought;
pub mod moving;
