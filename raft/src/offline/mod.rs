//! Metadata outside a running group: all rows of one moment, and a new group of one made from them.
//!
//! ```text
//!  running member ─► Moment ─► backup ─┐                ┌─► metadata directory
//!                                      ├─► Draft, edits ┤
//!  stopped member ─────────► Survivor ─┘                └─► metadata log in a store
//! ```

mod directory;
mod draft;
mod survivor;
#[cfg(test)]
mod tests;

pub use self::directory::Founder;
pub use self::draft::Draft;
pub use self::survivor::{Survivor, recovery_note};
pub use crate::bucket::{Cursor, Section};
pub use crate::group::age::ask_one;
pub use crate::store::dir::write_durably;
pub use crate::store::state::Moment;
