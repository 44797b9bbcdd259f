//! Messages in which every field is set, generated from their descriptors.

use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor, ReflectMessage, Value,
};

/// A generated message. The methods adapt it to what a codec accepts, and panic on an unknown field name.
#[derive(Clone, PartialEq)]
pub struct Sample(pub(super) DynamicMessage);

impl Sample {
    /// The message's name without its package, such as `CommitFlush.Run`.
    pub fn name(&self) -> String {
        short_name(&self.0.descriptor())
    }

    pub fn has(&self, field: &str) -> bool {
        self.0.has_field(&self.field(field))
    }

    pub fn get(&self, field: &str) -> Value {
        self.0.get_field(&self.field(field)).into_owned()
    }

    pub fn with(&self, field: &str, value: Value) -> Self {
        let mut message = self.0.clone();
        message.set_field(&self.field(field), value);
        Self(message)
    }

    pub fn without(&self, fields: &[&str]) -> Self {
        let mut message = self.0.clone();
        for field in fields {
            message.clear_field(&self.field(field));
        }
        Self(message)
    }

    pub fn only(&self, fields: &[&str]) -> Self {
        let empty = Self(DynamicMessage::new(self.0.descriptor()));
        fields
            .iter()
            .fold(empty, |kept, field| kept.with(field, self.get(field)))
    }

    /// Replaces each message of a repeated field, given its index.
    pub fn map_list(&self, field: &str, map: impl Fn(usize, Self) -> Self) -> Self {
        let mut list = self.get(field);
        for (index, value) in list.as_list_mut().expect(field).iter_mut().enumerate() {
            let message = value.as_message_mut().expect(field);
            *message = map(index, Self(message.clone())).0;
        }
        self.with(field, list)
    }

    fn field(&self, name: &str) -> FieldDescriptor {
        let found = self.0.descriptor().get_field_by_name(name);
        found.unwrap_or_else(|| panic!("{} has no field {name}", self.name()))
    }
}

/// Generates values that are all distinct, and ascend in the order of fields and list elements.
pub(super) struct Generator {
    pub valid_forms: fn(Sample) -> Vec<Sample>,
    pub counter: u32,
}

impl Generator {
    /// Enough messages to contain every oneof member and enum value at every depth.
    pub fn samples(&mut self, descriptor: &MessageDescriptor) -> Vec<DynamicMessage> {
        let mut first = Sample(DynamicMessage::new(descriptor.clone()));
        let mut choices = Vec::new();
        for field in descriptor.fields() {
            let values = self.field_values(&field);
            if oneof(&field).is_none_or(|oneof| !oneof.fields().any(|member| first.0.has_field(&member))) {
                first.0.set_field(&field, values[0].clone());
            }
            choices.extend(values.into_iter().map(|value| (field.clone(), value)));
        }
        let others = choices
            .into_iter()
            .map(|(field, value)| first.with(field.name(), value));
        let mut samples = Vec::new();
        for Sample(message) in std::iter::once(first.clone())
            .chain(others)
            .flat_map(self.valid_forms)
        {
            if !samples.contains(&message) {
                samples.push(message);
            }
        }
        samples
    }

    fn field_values(&mut self, field: &FieldDescriptor) -> Vec<Value> {
        assert!(!field.is_map(), "{}: maps are not supported", field.full_name());
        let kind = field.kind();
        let values = self.values(&kind);
        if !field.is_list() {
            return values;
        }
        // Lists of numbers may hold pairs, each encoded relative to the pair before.
        let len = if kind.as_message().is_some() { 2 } else { 4 };
        let rest: Vec<_> = (1..len).map(|_| self.values(&kind).swap_remove(0)).collect();
        let list = |head| Value::List([vec![head], rest.clone()].concat());
        values.into_iter().map(list).collect()
    }

    fn values(&mut self, kind: &Kind) -> Vec<Value> {
        // A step of two keeps values distinct when a test adds one.
        self.counter += 2;
        let number = self.counter;
        let value = match kind {
            Kind::Message(inner) => return self.samples(inner).into_iter().map(Value::Message).collect(),
            Kind::Enum(values) => {
                let numbers = values.values().map(|value| value.number());
                return numbers
                    .filter(|number| *number != 0)
                    .map(Value::EnumNumber)
                    .collect();
            }
            Kind::Bool => Value::Bool(true),
            // Too large for the next smaller integer type.
            Kind::Uint32 | Kind::Fixed32 => Value::U32((1 << 20) + number),
            Kind::Uint64 | Kind::Fixed64 => Value::U64((1 << 40) + u64::from(number)),
            // Valid as any kind of name, and as a 128-bit ID.
            Kind::String => Value::String(format!("text-{number:08}")),
            Kind::Bytes => Value::Bytes(format!("bytes-{number:010}").into()),
            other => panic!("fields of type {other:?} are not supported"),
        };
        vec![value]
    }
}

/// The field's oneof, except the one that `optional` implies.
pub(super) fn oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

pub(super) fn short_name(message: &MessageDescriptor) -> String {
    message.full_name()[message.package_name().len() + 1..].to_owned()
}

/// `MESSAGE.FIELD`.
pub(super) fn label(field: &FieldDescriptor) -> String {
    format!("{}.{}", short_name(field.parent_message()), field.name())
}
