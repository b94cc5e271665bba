//! Reflection descriptors of the API, which are loaded on first use.
//!
//! Loading all of them takes longer than a typical command and costs several megabytes, so [`of`]
//! loads only the types that one message contains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, Mutex, PoisonError};

use prost::bytes::Bytes;
use prost::{Message, Name};
use prost_reflect::{DescriptorPool, MessageDescriptor};

use crate::FILE_DESCRIPTOR_SET;

/// The descriptors of all API messages and services. For a single message, use [`of`].
pub static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect(VALID));

const VALID: &str = "the generated descriptors are valid";
const WELL_KNOWN_PACKAGE: &str = "google.protobuf";

// The parts of descriptor.proto that this module reads. Definitions stay encoded.
#[derive(Message)]
struct FileSet {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    package: String,
    #[prost(string, repeated, tag = "3")]
    imports: Vec<String>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    messages: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    enums: Vec<Bytes>,
    #[prost(string, tag = "12")]
    syntax: String,
}

/// A message or an enum.
#[derive(Message)]
struct Definition {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Message)]
struct MessageBody {
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    nested: Vec<Bytes>,
}

#[derive(Message)]
struct Field {
    #[prost(string, tag = "6")]
    type_name: String,
}

/// Returns the descriptor of `M`. Its options cannot be read by name; use [`DESCRIPTORS`] for those.
///
/// # Panics
///
/// Panics if `M` is not a message of Shoal's API.
#[must_use]
pub fn of<M: Name>() -> MessageDescriptor {
    cached(M::full_name())
}

fn cached(name: String) -> MessageDescriptor {
    static LOADED: Mutex<BTreeMap<String, MessageDescriptor>> = Mutex::new(BTreeMap::new());
    let mut loaded = LOADED.lock().unwrap_or_else(PoisonError::into_inner);
    loaded.entry(name).or_insert_with_key(|name| load(name)).clone()
}

/// Builds a pool of the message `name` and the types that it contains, with one file per package.
fn load(name: &str) -> MessageDescriptor {
    let mut messages = BTreeMap::new();
    let mut enums = BTreeMap::new();
    for file in decode::<FileSet>(&Bytes::from_static(FILE_DESCRIPTOR_SET)).files {
        let named = |encoded| {
            (format!(".{}.{}", file.package, decode::<Definition>(&encoded).name), encoded)
        };
        messages.extend(file.messages.into_iter().map(named));
        enums.extend(file.enums.into_iter().map(named));
    }

    let [mut well_known, mut api] =
        [WELL_KNOWN_PACKAGE, crate::v1::Meta::PACKAGE].map(|package| File {
            name: package.to_owned(),
            package: package.to_owned(),
            syntax: "proto3".to_owned(),
            ..File::default()
        });
    api.imports.push(well_known.name.clone());
    // Without these placeholders, prost-reflect loads all of descriptor.proto to read an option.
    for name in ["MessageOptions", "FieldOptions"] {
        well_known.messages.push(Definition { name: name.to_owned() }.encode_to_vec().into());
    }

    let mut wanted = BTreeSet::from([format!(".{name}")]);
    while let Some(name) = wanted.pop_first() {
        let file = if name.contains(WELL_KNOWN_PACKAGE) { &mut well_known } else { &mut api };
        if let Some(message) = messages.remove(&name) {
            add_field_types(&message, &mut wanted);
            file.messages.push(message);
        }
        file.enums.extend(enums.remove(&name));
        // A nested type is part of its parent's definition.
        wanted.extend(name.rsplit_once('.').map(|(parent, _)| parent.to_owned()));
    }

    let set = FileSet { files: vec![well_known, api] }.encode_to_vec();
    DescriptorPool::decode(&*set).expect(VALID).get_message_by_name(name).expect("an API message")
}

fn add_field_types(message: &Bytes, types: &mut BTreeSet<String>) {
    let body = decode::<MessageBody>(message);
    types.extend(body.fields.into_iter().map(|field| field.type_name));
    body.nested.iter().for_each(|nested| add_field_types(nested, types));
}

fn decode<M: Message + Default>(encoded: &Bytes) -> M {
    M::decode(encoded.clone()).expect(VALID)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Container, Node, WatchEvent};

    #[test]
    fn partial_pools_agree_with_the_full_pool() {
        for root in [of::<WatchEvent>(), of::<Node>()] {
            let has_fields = |message: &MessageDescriptor| message.fields().next().is_some();
            for message in root.parent_pool().all_messages().filter(has_fields) {
                let full = DESCRIPTORS.get_message_by_name(message.full_name()).unwrap();
                assert_eq!(message.descriptor_proto(), full.descriptor_proto());
                assert_eq!(message.is_map_entry(), full.is_map_entry());
            }
        }
    }

    #[test]
    fn unrelated_messages_are_not_loaded() {
        assert!(of::<Node>().parent_pool().get_message_by_name(&Container::full_name()).is_none());
    }
}
