//! Tests hand-written conversions of protobuf messages with samples generated from the `.proto` files, so that a new
//! field is tested without anybody remembering it. Nothing is random. A codec passes if:
//!
//! 1. It decodes every sample and encodes it to the same message. Samples set every field, oneof member and enum
//!    value, and no two fields have the same value.
//! 2. The same holds with any one field changed or cleared, unless it rejects that message. It may not reject a
//!    cleared number, boolean, list or `optional` field.
//! 3. Where a message has several fields of one type, each arrives under its own name in the `Debug` output of the
//!    decoded value. This finds fields that are swapped in both directions.

mod sample;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;

use prost::Message;
pub use prost_reflect::Value;
use prost_reflect::{DynamicMessage, EnumValueDescriptor, FieldDescriptor, Kind, MessageDescriptor};

pub use self::sample::Sample;
use self::sample::{Generator, label, oneof, short_name};
use crate::known::Known;

/// What the `.proto` files do not say about their messages. Fields are named `MESSAGE.FIELD`.
#[derive(Clone, Copy)]
pub struct Rules {
    pub package: &'static str,
    /// Turns a message with all fields set into valid ones. Called for every message, innermost first.
    pub valid_forms: fn(Sample) -> Vec<Sample>,
    /// Fields that an encoder never leaves absent, zero or false. `MESSAGE.FIELD.*` means the fields inside one.
    pub never_empty: &'static [&'static str],
    /// Fields and enum values that have another name in Rust. An empty name stands for none, as in a tuple.
    pub renamed: &'static [(&'static str, &'static str)],
}

/// Collects the problems of a package's codecs, and reports them in [`Codecs::finish`].
pub struct Codecs {
    known: Known,
    rules: Rules,
    /// Names of messages, fields and enum values.
    expected: BTreeSet<String>,
    covered: BTreeSet<String>,
    /// Each with the last case that showed it.
    problems: BTreeMap<String, String>,
}

/// Decodes and encodes a message. Returns the decoded value's `Debug` output and the new bytes.
type RoundTrip<'a> = &'a dyn Fn(&[u8]) -> Result<(String, Vec<u8>), String>;

/// The fields that lead from a message to one of its values, through the first element of each list.
type FieldPath = Vec<FieldDescriptor>;

impl Codecs {
    /// Reads the files in the `proto` directory of the crate at `manifest_dir`.
    pub fn new(manifest_dir: &str, rules: Rules) -> Self {
        Self::with_messages(Known::read(&[Path::new(manifest_dir).join("proto")]), rules)
    }

    pub fn with_messages(known: Known, rules: Rules) -> Self {
        Self {
            known,
            rules,
            expected: BTreeSet::new(),
            covered: BTreeSet::new(),
            problems: BTreeMap::new(),
        }
    }

    pub fn samples(&self, message: &str) -> Vec<DynamicMessage> {
        let mut generator = Generator {
            valid_forms: self.rules.valid_forms,
            counter: 0,
        };
        generator.samples(&self.descriptor(message))
    }

    /// Checks a codec that works on bytes.
    pub fn check<T: Debug, E: Debug>(
        &mut self,
        message: &str,
        decode: impl Fn(&[u8]) -> Result<T, E>,
        encode: impl Fn(T) -> Vec<u8>,
    ) {
        self.check_round_trip(message, &|bytes| {
            let decoded = decode(bytes).map_err(|error| format!("{error:?}"))?;
            Ok((format!("{decoded:?}").to_lowercase(), encode(decoded)))
        });
    }

    /// Checks a codec that works on the generated type.
    pub fn check_message<M: Message + Default, T: Debug, E: Debug>(
        &mut self,
        message: &str,
        decode: impl Fn(M) -> Result<T, E>,
        encode: impl Fn(T) -> M,
    ) {
        let decode = |bytes: &[u8]| decode(M::decode(bytes).unwrap());
        self.check(message, decode, |value| encode(value).encode_to_vec());
    }

    /// Requires a check of every message of the package, except these and the messages inside them.
    pub fn expect_every_message_except(&mut self, messages: &[&str]) {
        let (mut all, mut excepted) = (BTreeSet::new(), BTreeSet::new());
        for message in self.known.pool.all_messages() {
            if message.package_name() == self.rules.package {
                collect_names(&message, &mut all);
            }
        }
        for message in messages {
            collect_names(&self.descriptor(message), &mut excepted);
        }
        self.expected.extend(all.difference(&excepted).cloned());
    }

    /// Fails if there was a problem, or if no sample had some message, field or enum value other than `unchecked`.
    pub fn finish(mut self, unchecked: &[&str]) {
        for name in self.expected.difference(&self.covered) {
            if !unchecked.contains(&name.as_str()) {
                self.problems
                    .insert(format!("{name} is not tested"), "no check covers it".into());
            }
        }
        let describe = |(problem, case)| format!("{problem}: {case}");
        let problems: Vec<_> = self.problems.iter().map(describe).collect();
        assert!(problems.is_empty(), "\n{}", problems.join("\n"));
    }

    fn descriptor(&self, message: &str) -> MessageDescriptor {
        self.known.message(&format!("{}.{message}", self.rules.package))
    }

    fn check_round_trip(&mut self, name: &str, codec: RoundTrip<'_>) {
        collect_names(&self.descriptor(name), &mut self.expected);
        self.covered.insert(name.to_owned());
        let mut varied = BTreeSet::new();
        for sample in self.samples(name) {
            let debug = match self.round_trip(name, &sample, codec) {
                Ok(debug) => debug,
                Err(error) => {
                    self.problems.insert(format!("{name} is rejected"), error);
                    continue;
                }
            };
            for (path, value) in values_in(&sample) {
                let field = &path[path.len() - 1];
                self.covered.insert(label(field));
                self.covered.extend(field.kind().as_message().map(short_name));
                if let Some(value) = enum_value(field, &value) {
                    self.covered.insert(value.name().to_owned());
                    // Values start with the name of their enum.
                    let words = value.parent_enum().name().matches(char::is_uppercase).count();
                    let suffix = value.name().splitn(words + 1, '_').last().unwrap();
                    self.expect_name(value.name(), suffix, &debug);
                }
                if oneof(field).is_some() && has_twin(field) {
                    self.expect_name(&label(field), field.name(), &debug);
                }
                if varied.insert(path.iter().map(FieldDescriptor::number).collect::<Vec<_>>()) {
                    self.vary(name, &sample, &debug, &path, codec);
                }
            }
        }
    }

    /// Changes, zeroes and clears one field of a sample, whose decoded form is `debug`.
    fn vary(
        &mut self,
        name: &str,
        sample: &DynamicMessage,
        debug: &str,
        path: &[FieldDescriptor],
        codec: RoundTrip<'_>,
    ) {
        let (field, parents) = path.split_last().unwrap();
        let is_listed = |pattern: String| self.rules.never_empty.contains(&pattern.as_str());
        let may_be_empty = !is_listed(label(field))
            && !parents
                .last()
                .is_some_and(|parent| is_listed(label(parent) + ".*"));
        let kind = field.kind();
        let is_number = !matches!(
            kind,
            Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Message(_)
        );

        let mut variants = Vec::new();
        if may_be_empty || kind != Kind::Bool {
            variants.push(("changed", false, edit(sample, path, change)));
        }
        if may_be_empty && is_number && field.supports_presence() {
            let zeroed = edit(sample, path, |message, field| {
                message.set_field(field, field.default_value());
            });
            variants.push(("zero", true, zeroed));
        }
        if may_be_empty && oneof(field).is_none() {
            let is_valid = is_number || field.is_list() || field.containing_oneof().is_some();
            variants.push((
                "cleared",
                is_valid,
                edit(sample, path, DynamicMessage::clear_field),
            ));
        }
        for (how, is_valid, variant) in variants {
            let what = format!("{name} with {} {how}", label(field));
            match self.round_trip(&what, &variant, codec) {
                Ok(other) if other != debug && how == "changed" => {
                    let place = place_of_difference(debug, &other);
                    for field in path
                        .iter()
                        .filter(|field| oneof(field).is_none() && has_twin(field))
                    {
                        self.expect_name(&label(field), field.name(), &place);
                    }
                }
                Err(error) if is_valid => drop(self.problems.insert(format!("{what} is rejected"), error)),
                _ => {}
            }
        }
    }

    /// Records a problem if the message comes back different. Returns its decoded form, or why it was rejected.
    fn round_trip(
        &mut self,
        what: &str,
        sent: &DynamicMessage,
        codec: RoundTrip<'_>,
    ) -> Result<String, String> {
        let bytes = sent.encode_to_vec();
        let (debug, returned) = codec(&bytes)?;
        let mut received = sent.clone();
        received.clear();
        received.merge(&returned[..]).unwrap();
        if received.encode_to_vec() != bytes {
            let (sent, received) = (values_in(sent), values_in(&received));
            let is_different =
                |entry: &&(FieldPath, Value)| !sent.contains(entry) || !received.contains(entry);
            let deepest = sent
                .iter()
                .chain(&received)
                .filter(is_different)
                .max_by_key(|(path, _)| path.len());
            let field = deepest
                .and_then(|(path, _)| path.last())
                .map_or_else(|| "a list".into(), label);
            self.problems
                .insert(format!("{field} does not survive"), what.to_owned());
        }
        Ok(debug)
    }

    /// Requires each word of a field's or enum value's name in a piece of `Debug` output.
    fn expect_name(&mut self, label: &str, name: &str, debug: &str) {
        let renamed = self.rules.renamed.iter().find(|(known, _)| *known == label);
        let name = renamed.map_or(name, |(_, name)| name).to_lowercase();
        if !name.split('_').all(|word| debug.contains(word)) {
            let problem = format!("{label} is not decoded as `{name}`");
            self.problems.insert(problem, debug.to_owned());
        }
    }
}

/// Adds the names of a message, its fields, and the messages and enum values inside it.
fn collect_names(message: &MessageDescriptor, names: &mut BTreeSet<String>) {
    names.insert(short_name(message));
    for field in message.fields() {
        match field.kind() {
            _ if !names.insert(label(&field)) => {}
            Kind::Message(inner) => collect_names(&inner, names),
            Kind::Enum(values) => {
                let values = values.values().filter(|value| value.number() != 0);
                names.extend(values.map(|value| value.name().to_owned()));
            }
            _ => {}
        }
    }
}

/// The fields that are set, at any depth. A list is represented by its first element.
fn values_in(message: &DynamicMessage) -> Vec<(FieldPath, Value)> {
    let mut found = Vec::new();
    for (field, value) in message.fields() {
        let value = value.as_list().map_or(value, |list| &list[0]);
        found.push((vec![field.clone()], value.clone()));
        for (mut path, value) in value.as_message().map(values_in).unwrap_or_default() {
            path.insert(0, field.clone());
            found.push((path, value));
        }
    }
    found
}

fn enum_value(field: &FieldDescriptor, value: &Value) -> Option<EnumValueDescriptor> {
    field.kind().as_enum()?.get_value(value.as_enum_number()?)
}

/// Whether its message has another field of the same type, with which it could be confused.
fn has_twin(field: &FieldDescriptor) -> bool {
    let mut fields = field.parent_message().fields();
    fields.any(|other| other != *field && other.kind() == field.kind() && other.is_list() == field.is_list())
}

/// A copy of the message, after `apply` has edited the last field of the path.
fn edit(
    message: &DynamicMessage,
    path: &[FieldDescriptor],
    apply: fn(&mut DynamicMessage, &FieldDescriptor),
) -> DynamicMessage {
    let (field, parents) = path.split_last().unwrap();
    let mut copy = message.clone();
    let parent = parents.iter().fold(&mut copy, |message, field| {
        first_value(message, field).as_message_mut().unwrap()
    });
    apply(parent, field);
    copy
}

fn first_value<'a>(message: &'a mut DynamicMessage, field: &FieldDescriptor) -> &'a mut Value {
    match message.get_field_mut(field) {
        Value::List(values) => &mut values[0],
        value => value,
    }
}

/// Changes a scalar as little as possible, which keeps lists in order.
fn change(message: &mut DynamicMessage, field: &FieldDescriptor) {
    let change_last = |bytes: &[u8]| {
        let (last, rest) = bytes.split_last().unwrap();
        [rest, &[last ^ 1]].concat()
    };
    match first_value(message, field) {
        Value::Bool(value) => *value = !*value,
        Value::U32(value) => *value += 1,
        Value::U64(value) => *value += 1,
        Value::String(text) => *text = String::from_utf8(change_last(text.as_bytes())).unwrap(),
        Value::Bytes(bytes) => *bytes = change_last(bytes).into(),
        _ => {}
    }
}

/// The types and fields that enclose the first difference between two `Debug` outputs.
fn place_of_difference(one: &str, other: &str) -> String {
    let mut levels = vec![String::new()];
    for (c, _) in one.chars().zip(other.chars()).take_while(|(a, b)| a == b) {
        match c {
            '{' | '(' | '[' => levels.push(String::new()),
            '}' | ')' | ']' if levels.len() > 1 => drop(levels.pop()),
            ',' => levels.last_mut().unwrap().clear(),
            c => levels.last_mut().unwrap().push(c),
        }
    }
    levels.join(" ")
}
