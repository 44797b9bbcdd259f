//! Copies of deleted objects that a store keeps outside its key space, where no sweep finds them.

/// Something that may still hold deleted records. Each text names it for an operator, with the remedy if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leftover {
    /// It exists now.
    Found(String),
    /// An upload that is abandoned or still running. The text is the same for as long as the upload exists.
    Upload(String),
    /// It has existed, and only an operator can tell whether it is gone.
    Unconfirmed(String),
    /// The store does not list this kind of copy, and nothing suggests that it has any.
    Unchecked(String),
}
