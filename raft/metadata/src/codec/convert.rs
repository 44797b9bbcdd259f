//! The conversion traits, and their implementations for scalars and containers.

use std::collections::BTreeSet;

use super::DecodeError;

/// A type that is encoded as `P`: a generated message, or the type of one of its fields.
pub trait Proto<P>: Sized {
    fn to_proto(&self) -> P;
    fn from_proto(proto: P) -> Result<Self, DecodeError>;
}

/// Converts to the type that the caller expects.
pub fn from_proto<P, T: Proto<P>>(proto: P) -> Result<T, DecodeError> {
    T::from_proto(proto)
}

/// A row that is stored as `P` under a key `K`. The message omits what the key already holds.
pub trait Row<K, P>: Sized {
    fn to_row(&self) -> P;
    fn from_row(key: &K, proto: P) -> Result<Self, DecodeError>;
}

/// Most rows need nothing from their key.
impl<K, P, T: Proto<P>> Row<K, P> for T {
    fn to_row(&self) -> P {
        self.to_proto()
    }

    fn from_row(_: &K, proto: P) -> Result<Self, DecodeError> {
        from_proto(proto)
    }
}

macro_rules! unchanged {
    ($($type:ty),*) => {$(
        impl Proto<$type> for $type {
            fn to_proto(&self) -> Self {
                self.clone()
            }

            fn from_proto(proto: Self) -> Result<Self, DecodeError> {
                Ok(proto)
            }
        }
    )*};
}

unchanged!(bool, u32, u64, String, Vec<u8>);

impl<P, T: Proto<P>> Proto<Option<P>> for Option<T> {
    fn to_proto(&self) -> Option<P> {
        self.as_ref().map(T::to_proto)
    }

    fn from_proto(proto: Option<P>) -> Result<Self, DecodeError> {
        proto.map(T::from_proto).transpose()
    }
}

impl<P, T: Proto<P>> Proto<Vec<P>> for Vec<T> {
    fn to_proto(&self) -> Vec<P> {
        self.iter().map(T::to_proto).collect()
    }

    fn from_proto(proto: Vec<P>) -> Result<Self, DecodeError> {
        proto.into_iter().map(T::from_proto).collect()
    }
}

impl<P, T: Proto<P> + Ord> Proto<Vec<P>> for BTreeSet<T> {
    fn to_proto(&self) -> Vec<P> {
        self.iter().map(T::to_proto).collect()
    }

    fn from_proto(proto: Vec<P>) -> Result<Self, DecodeError> {
        proto.into_iter().map(T::from_proto).collect()
    }
}

impl<P, T: Proto<P>> Proto<P> for Box<T> {
    fn to_proto(&self) -> P {
        T::to_proto(self)
    }

    fn from_proto(proto: P) -> Result<Self, DecodeError> {
        T::from_proto(proto).map(Box::new)
    }
}
