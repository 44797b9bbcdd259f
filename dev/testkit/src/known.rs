//! The messages that a release knows, according to its `.proto` files.

#![allow(
    dead_code,
    reason = "the simulator compiles this file through a symbolic link and uses only part of it"
)]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use prost_reflect::{
    DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor,
    MethodDescriptor, ReflectMessage, Value,
};

/// What the previous release is told all the same, though it does not know it: fields that it may ignore, as
/// `MESSAGE.NUMBER`, and calls that it may refuse, as `/SERVICE/METHOD`.
const HINTS: &[&str] = &[
    // `unprobed`, `crash_loop` and `lagging`. A leader that ignores them assigns channels as its release always did.
    "millrace.peer.v1.HeartbeatRequest.82",
    "millrace.peer.v1.HeartbeatRequest.83",
    "millrace.peer.v1.HeartbeatRequest.84",
];

/// Fields of bytes that hold a message.
const HOLDS: [(&str, &str); 4] = [
    (
        "millrace.node.v1.SnapshotPart.opening",
        "millrace.raft.v1.SnapshotOpening",
    ),
    (
        "millrace.node.v1.SnapshotPart.piece",
        "millrace.raft.v1.SnapshotPiece",
    ),
    (
        "millrace.raft.v1.SnapshotOpening.manifest",
        "millrace.raft.v1.SnapshotManifest",
    ),
    ("millrace.peer.v1.Append.input", "s2.v1.AppendInput"),
];

pub struct Known {
    pub pool: DescriptorPool,
}

/// What was in messages. Fields are `MESSAGE.NAME` if they are known; those that are not, and values of enums, have
/// numbers.
#[derive(Default)]
pub struct Seen {
    pub known: BTreeSet<String>,
    pub unknown: BTreeSet<String>,
}

impl Seen {
    pub fn note_unknown(&mut self, what: String) {
        if !HINTS.contains(&what.as_str()) {
            self.unknown.insert(what);
        }
    }
}

impl Known {
    /// By all `.proto` files below these directories.
    pub fn read(dirs: &[PathBuf]) -> Self {
        let mut files = Vec::new();
        for dir in dirs {
            find(dir, &mut files);
        }
        assert!(!files.is_empty(), "no .proto files in {dirs:?}");
        let compiled = protox::compile(files, dirs).unwrap();
        Self {
            pool: DescriptorPool::from_file_descriptor_set(compiled).unwrap(),
        }
    }

    pub fn message(&self, name: &str) -> MessageDescriptor {
        let found = self.pool.get_message_by_name(name);
        found.unwrap_or_else(|| panic!("{name} is no message"))
    }

    /// `/SERVICE/METHOD`, if it is known.
    pub fn method(&self, path: &str) -> Option<MethodDescriptor> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        let service = self.pool.get_service_by_name(service)?;
        service.methods().find(|known| known.name() == method)
    }

    /// All fields that a message may have, and those of messages in it.
    pub fn fields_below(&self, message: &str) -> BTreeSet<String> {
        let (mut fields, mut open) = (BTreeSet::new(), vec![self.message(message)]);
        while let Some(message) = open.pop() {
            for field in message.fields() {
                if fields.insert(field.full_name().to_owned())
                    && let Kind::Message(held) = field.kind()
                {
                    open.push(held);
                }
            }
        }
        fields
    }

    /// Looks through an encoded message, and through those in it.
    pub fn look(&self, message: MessageDescriptor, bytes: &[u8], seen: &mut Seen) {
        let name = message.full_name().to_owned();
        match DynamicMessage::decode(message, bytes) {
            Ok(decoded) => self.look_at(&decoded, seen),
            Err(error) => seen.note_unknown(format!("{name}: {error}")),
        }
    }

    fn look_at(&self, message: &DynamicMessage, seen: &mut Seen) {
        let descriptor = message.descriptor();
        let name = descriptor.full_name();
        for field in message.unknown_fields() {
            seen.note_unknown(format!("{name}.{}", field.number()));
        }
        for (field, value) in message.fields() {
            seen.known.insert(field.full_name().to_owned());
            match value {
                Value::List(values) => values
                    .iter()
                    .for_each(|value| self.look_into(&field, value, seen)),
                value => self.look_into(&field, value, seen),
            }
        }
    }

    fn look_into(&self, field: &FieldDescriptor, value: &Value, seen: &mut Seen) {
        match (value, field.kind()) {
            (Value::Message(message), _) => self.look_at(message, seen),
            (Value::EnumNumber(number), Kind::Enum(values)) => look_up(&values, *number, seen),
            (Value::Bytes(bytes), _) => {
                if let Some((_, held)) = HOLDS.iter().find(|(holder, _)| *holder == field.full_name()) {
                    self.look(self.message(held), bytes, seen);
                }
            }
            (Value::Map(_), _) => panic!("{}: maps are not looked into", field.full_name()),
            _ => {}
        }
    }
}

fn look_up(values: &EnumDescriptor, number: i32, seen: &mut Seen) {
    match values.get_value(number) {
        Some(value) => drop(seen.known.insert(value.full_name().to_owned())),
        None => seen.note_unknown(format!("{}.{number}", values.full_name())),
    }
}

fn find(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
        let path = entry.unwrap().path();
        match path.extension() {
            _ if path.is_dir() => find(&path, files),
            Some(extension) if extension == "proto" => files.push(path),
            _ => {}
        }
    }
}
