//! The records of the stream, and the frames that hold them in chunks.

/// The most records that the stream can have.
pub const RECORDS_MAX: u8 = 3;
/// Frames behind the checkpoint of a channel: every record under each of two streamlets.
const FRAMES_MAX: usize = 2 * RECORDS_MAX as usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Record {
    /// The append that has no writer and no number.
    #[default]
    Unary,
    /// An input of the writer, counted from 1.
    Input(u8),
    /// Bytes of another flush's object.
    Foreign,
}

impl Record {
    /// The input's number, or 0.
    pub fn input(self) -> u8 {
        match self {
            Self::Input(number) => number,
            Self::Unary | Self::Foreign => 0,
        }
    }
}

/// A record in a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Frame {
    pub streamlet: u8,
    pub seq_num: u8,
    pub record: Record,
}

pub type Records = List<Record, { RECORDS_MAX as usize }>;
pub type Frames = List<Frame, FRAMES_MAX>;

/// A short list that is `Copy`. Unused places hold the default value, so equal lists compare equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct List<T, const N: usize> {
    items: [T; N],
    len: u8,
}

impl<T: Copy + Default, const N: usize> Default for List<T, N> {
    fn default() -> Self {
        Self {
            items: [T::default(); N],
            len: 0,
        }
    }
}

impl<T: Copy + Default, const N: usize> List<T, N> {
    pub fn of(items: &[T]) -> Self {
        let mut list = Self::default();
        items.iter().for_each(|item| list.push(*item));
        list
    }

    pub fn all(&self) -> &[T] {
        &self.items[..usize::from(self.len)]
    }

    pub fn count(&self) -> u8 {
        self.len
    }

    pub fn is_full(&self) -> bool {
        usize::from(self.len) == N
    }

    pub fn push(&mut self, item: T) {
        self.items[usize::from(self.len)] = item;
        self.len += 1;
    }

    pub fn first(&self, count: u8) -> Self {
        Self::of(&self.all()[..usize::from(count)])
    }

    pub fn without_first(&self, count: u8) -> Self {
        Self::of(&self.all()[usize::from(count)..])
    }
}
