//! Messages of the API as JSON, by protobuf's own rules for it (protobuf.dev, "ProtoJSON Format"): fields have
//! their names in the API, those that are not set are left out, 64 bits are a text.
//!
//! They are read from the form that they are sent in, with the descriptors that the API is served with.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::{FILE_DESCRIPTOR_SET, ProtoDuration, Timestamp};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::{Message, Name};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use serde_json::{Map, Value};

/// Types by their full names, with a dot before, as descriptors refer to them.
#[derive(Default)]
struct Schema {
    messages: BTreeMap<String, DescriptorProto>,
    enums: BTreeMap<String, EnumDescriptorProto>,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("it is made with the types");
    let mut schema = Schema::default();
    for file in files.file {
        let package = format!(".{}", file.package());
        schema.add(&package, file.message_type, file.enum_type);
    }
    schema
});

impl Schema {
    fn add(
        &mut self,
        within: &str,
        messages: Vec<DescriptorProto>,
        enums: Vec<EnumDescriptorProto>,
    ) {
        for one in enums {
            self.enums.insert(format!("{within}.{}", one.name()), one);
        }
        for mut one in messages {
            let name = format!("{within}.{}", one.name());
            let nested = std::mem::take(&mut one.nested_type);
            self.add(&name, nested, std::mem::take(&mut one.enum_type));
            self.messages.insert(name, one);
        }
    }
}

/// A message as an object.
#[must_use]
pub fn value<M: Message + Name>(message: &M) -> Value {
    let name = format!(".{}", M::full_name());
    read(&name, &message.encode_to_vec()).expect("it was encoded just now")
}

/// A field's value on its way, by its wire type (protobuf.dev, "Encoding").
#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(taken)
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

/// What each field's number stands before, in order.
fn fields(mut bytes: &[u8]) -> Option<BTreeMap<u64, Vec<Wire<'_>>>> {
    let mut fields: BTreeMap<u64, Vec<Wire<'_>>> = BTreeMap::new();
    while !bytes.is_empty() {
        let key = varint(&mut bytes)?;
        let wire = match key & 7 {
            0 => Wire::Number(varint(&mut bytes)?),
            1 => Wire::Number(little_endian(take(&mut bytes, 8)?)),
            2 => {
                let length = usize::try_from(varint(&mut bytes)?).ok()?;
                Wire::Bytes(take(&mut bytes, length)?)
            }
            5 => Wire::Number(little_endian(take(&mut bytes, 4)?)),
            _ => return None,
        };
        fields.entry(key >> 3).or_default().push(wire);
    }
    Some(fields)
}

fn read(name: &str, bytes: &[u8]) -> Option<Value> {
    match name {
        ".google.protobuf.Timestamp" => {
            return Some(Timestamp::decode(bytes).ok()?.to_string().into());
        }
        ".google.protobuf.Duration" => {
            return Some(ProtoDuration::decode(bytes).ok()?.to_string().into());
        }
        _ => {}
    }
    let message = SCHEMA.messages.get(name)?;
    let found = fields(bytes)?;
    let mut object = Map::new();
    for field in &message.field {
        if let Some(wires) = found.get(&u64::try_from(field.number()).ok()?) {
            object.insert(field.json_name().to_owned(), field_value(field, wires)?);
        }
    }
    Some(Value::Object(object))
}

fn field_value(field: &FieldDescriptorProto, wires: &[Wire<'_>]) -> Option<Value> {
    if field.label() != Label::Repeated {
        return one(field, *wires.last()?);
    }
    let entry = SCHEMA
        .messages
        .get(field.type_name())
        .filter(|message| message.options.as_ref().is_some_and(|options| options.map_entry()));
    if let Some(entry) = entry {
        return map(entry, wires);
    }
    let mut values = Vec::new();
    for &wire in wires {
        match wire {
            // Numbers are packed into one.
            Wire::Bytes(mut packed)
                if !matches!(field.r#type(), Type::String | Type::Bytes | Type::Message) =>
            {
                while !packed.is_empty() {
                    let number = match field.r#type() {
                        Type::Double | Type::Fixed64 | Type::Sfixed64 => {
                            little_endian(take(&mut packed, 8)?)
                        }
                        Type::Float | Type::Fixed32 | Type::Sfixed32 => {
                            little_endian(take(&mut packed, 4)?)
                        }
                        _ => varint(&mut packed)?,
                    };
                    values.push(one(field, Wire::Number(number))?);
                }
            }
            wire => values.push(one(field, wire)?),
        }
    }
    Some(Value::Array(values))
}

/// Entries by their keys; what is not set of an entry is empty or zero.
fn map(entry: &DescriptorProto, wires: &[Wire<'_>]) -> Option<Value> {
    let [key, value] = entry.field.as_slice() else { return None };
    let mut entries = BTreeMap::new();
    for wire in wires {
        let Wire::Bytes(bytes) = wire else { return None };
        let found = fields(bytes)?;
        let part = |field: &FieldDescriptorProto, number| {
            let unset = match field.r#type() {
                Type::String | Type::Bytes | Type::Message => Wire::Bytes(&[]),
                _ => Wire::Number(0),
            };
            let wires = found.get(&number).and_then(|wires| wires.last());
            one(field, *wires.unwrap_or(&unset))
        };
        let key = match part(key, 1)? {
            Value::String(key) => key,
            key => key.to_string(),
        };
        entries.insert(key, part(value, 2)?);
    }
    Some(Value::Object(entries.into_iter().collect()))
}

/// Sign and size are the field's: on their way all numbers are 64 bits.
#[allow(clippy::cast_possible_truncation, clippy::cast_possible_wrap)]
fn one(field: &FieldDescriptorProto, wire: Wire<'_>) -> Option<Value> {
    let zigzag = |number: u64| (number >> 1) as i64 ^ -((number & 1) as i64);
    Some(match (field.r#type(), wire) {
        (Type::Message, Wire::Bytes(bytes)) => read(field.type_name(), bytes)?,
        (Type::String, Wire::Bytes(bytes)) => std::str::from_utf8(bytes).ok()?.into(),
        (Type::Bytes, Wire::Bytes(bytes)) => BASE64_STANDARD.encode(bytes).into(),
        (_, Wire::Bytes(_)) => return None,
        (Type::Bool, Wire::Number(number)) => (number != 0).into(),
        (Type::Enum, Wire::Number(number)) => {
            let values = &SCHEMA.enums.get(field.type_name())?.value;
            let known = values.iter().find(|value| value.number() == number as i32);
            // One of a newer agent's.
            known.map_or_else(|| (number as i32).into(), |value| value.name().into())
        }
        (Type::Int64 | Type::Sfixed64, Wire::Number(number)) => (number as i64).to_string().into(),
        (Type::Uint64 | Type::Fixed64, Wire::Number(number)) => number.to_string().into(),
        (Type::Sint64, Wire::Number(number)) => zigzag(number).to_string().into(),
        (Type::Int32 | Type::Sfixed32, Wire::Number(number)) => (number as i32).into(),
        (Type::Uint32 | Type::Fixed32, Wire::Number(number)) => (number as u32).into(),
        (Type::Sint32, Wire::Number(number)) => zigzag(number).into(),
        (Type::Double, Wire::Number(number)) => f64::from_bits(number).into(),
        (Type::Float, Wire::Number(number)) => f32::from_bits(number as u32).into(),
        (Type::Group | Type::Message | Type::String | Type::Bytes, Wire::Number(_)) => return None,
    })
}
