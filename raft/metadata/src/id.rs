//! The IDs of clusters and data directories.

use std::fmt;

use sha2::{Digest, Sha256};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl $name {
            /// From the text that `Display` gives: 32 hexadecimal digits.
            pub fn parse(text: &str) -> Option<Self> {
                let hex = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
                hex.then(|| u128::from_str_radix(text, 16).ok().map(Self))?
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:032x})"), self.0)
            }
        }
    };
}

id! {
    /// The cluster of a member. Calls from members of another cluster are refused before anything else is looked at.
    ClusterId
}

id! {
    /// The random id of a data directory, given at its creation. A node whose directory was replaced has lost its votes
    /// and the entries that it promised to keep, and is no member any more.
    DirectoryId
}

impl ClusterId {
    /// The same id for the same name everywhere.
    pub fn of_name(name: &str) -> Self {
        let hash = Sha256::digest(name.as_bytes());
        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        Self(u128::from_be_bytes(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_back_from_its_text_and_nothing_else_is() {
        let id = DirectoryId(7);
        assert_eq!(DirectoryId::parse(&id.to_string()), Some(id));
        for bad in [
            "",
            "7",
            "+0000000000000000000000000000007",
            "g0000000000000000000000000000007",
        ] {
            assert_eq!(DirectoryId::parse(bad), None, "{bad}");
        }
    }

    /// Kept: a release that hashed otherwise would not find its cluster again.
    #[test]
    fn a_cluster_name_keeps_its_id() {
        assert_eq!(ClusterId::of_name("millrace"), ClusterId::of_name("millrace"));
        assert_ne!(ClusterId::of_name("a"), ClusterId::of_name("b"));
        assert_eq!(
            ClusterId::of_name("").to_string(),
            "e3b0c44298fc1c149afbf4c8996fb924"
        );
    }
}
