//! General HTTP, shared by the protocols that are served over it.
//!
//! - [`Guard`] refuses the web pages that a node without tokens must not serve.
//! - Handlers read requests with `body`, `headers`, `media` and `encoding`, and respond with `reply` and `failure`.

pub(crate) mod body;
pub(crate) mod client_close;
pub(crate) mod compress;
pub(crate) mod cors;
pub(crate) mod cutoff;
pub(crate) mod encoding;
pub(crate) mod failure;
mod guard;
pub(crate) mod headers;
pub(crate) mod hosts;
pub(crate) mod media;
pub(crate) mod operate;
pub(crate) mod reply;

pub use self::compress::yaml_file;
pub use self::cors::{Cors, Origins};
pub use self::guard::Guard;
pub use self::hosts::LocalHosts;
pub use self::media::Exposition;
pub use self::operate::CellOverview;
