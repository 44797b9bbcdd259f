//! Commands that build the [stream index](crate::record::index). Every other command keeps it current.

/// Most streams that one [`IndexStreams`] indexes. Zero and larger limits mean this.
pub const INDEX_LIMIT_MAX: u32 = 1000;

/// One bounded step of building the index. To be proposed again until the index is complete; then it changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexStreams {
    /// See [`INDEX_LIMIT_MAX`].
    pub limit: u32,
}

/// Discards the index, so that [`IndexStreams`] builds it again. Changes nothing unless `build` is the current one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebuildStreamIndex {
    pub build: u64,
}
