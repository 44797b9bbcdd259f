//! The reads that `apply` and the queries need from a store: ordered keys, in families of their own.

use crate::error::StoreError;
use crate::state::keys::Family;

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Reads from one consistent state.
pub trait Read {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// The first `limit` pairs with `from <= key < end`, in key order; `end: None` is the end of the family.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError>;

    /// The value of each key.
    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        keys.iter().map(|key| self.get(family, key)).collect()
    }

    /// Says that these keys will be read. It changes no result, but a database finds many keys faster together.
    fn prefetch(&self, _: Family, _keys: Vec<Vec<u8>>) -> Result<(), StoreError> {
        Ok(())
    }
}

impl<R: Read + ?Sized> Read for &R {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        (**self).get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        (**self).scan(family, from, end, limit)
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        (**self).get_many(family, keys)
    }

    fn prefetch(&self, family: Family, keys: Vec<Vec<u8>>) -> Result<(), StoreError> {
        (**self).prefetch(family, keys)
    }
}
