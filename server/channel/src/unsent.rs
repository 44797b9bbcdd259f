//! A chunk that has not been given to storage yet, and the proof that its records exist nowhere else.
//!
//! When a channel ends, it may answer "not applied" for an append that it has numbered only if no copy of the records has
//! left it. They can leave in two ways: in their chunk, and in a copy for a move of their stream. The fields here
//! are private, and both ways out destroy the [`NeverLeft`] that such an answer needs. A new way out has to be added here
//! and must do the same.

use millrace_api::id::{StreamId, StreamletId};
use millrace_wal::{ChunkBuilder, Frame};

use super::streamlet::Commanded;

/// Proof that no record of a chunk was copied to storage, to the metadata or to another node.
pub struct NeverLeft(());

/// A frame that becomes visible with its chunk.
pub struct Note {
    pub stream: StreamId,
    pub frame: Frame,
    /// What its commands do.
    pub commanded: Option<Box<Commanded>>,
    /// The appends that it counts as. 0 if they were made on a channel that the stream has left.
    pub appends: u16,
}

/// The frames of a chunk that storage does not have yet.
pub struct Unsent {
    builder: ChunkBuilder,
    /// The streams that change when the chunk is durable.
    notes: Vec<Note>,
    never_left: Option<NeverLeft>,
}

impl Default for Unsent {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl Unsent {
    pub fn with_capacity(frames: usize) -> Self {
        Self {
            builder: ChunkBuilder::with_capacity(frames),
            notes: Vec::with_capacity(frames),
            never_left: Some(NeverLeft(())),
        }
    }

    pub fn push(&mut self, note: Note) {
        self.builder.push(note.frame.clone());
        self.notes.push(note);
    }

    /// Adds a frame without records.
    pub fn push_alone(&mut self, frame: Frame) {
        self.builder.push(frame);
    }

    pub fn is_empty(&self) -> bool {
        self.builder.is_empty()
    }

    pub fn encoded_len(&self) -> u64 {
        self.builder.encoded_len()
    }

    /// The number of frames with records.
    pub fn batches(&self) -> usize {
        self.notes.len()
    }

    /// Copies the streamlet's frames for the flush of a move. From now on its appends may be applied.
    pub fn export(&mut self, streamlet: StreamletId, to: &mut Vec<Frame>) {
        let before = to.len();
        to.extend(of_streamlet(&self.notes, streamlet).map(|note| note.frame.clone()));
        if to.len() > before {
            self.never_left = None;
        }
    }

    /// Takes the chunk apart for storage.
    pub fn send(self) -> (ChunkBuilder, Vec<Note>) {
        (self.builder, self.notes)
    }

    /// Drops the chunk. Returns the proof if nothing of it has left the channel.
    pub fn discard(self) -> Option<NeverLeft> {
        self.never_left
    }
}

pub fn of_streamlet(notes: &[Note], streamlet: StreamletId) -> impl Iterator<Item = &Note> {
    let is_its = move |note: &&Note| note.frame.header.streamlet == streamlet;
    notes.iter().filter(is_its)
}
