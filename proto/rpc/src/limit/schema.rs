//! The layout of the API's messages, and an estimate of the memory that an encoded message takes
//! once prost has decoded it.
//!
//! The table here holds only what the limits need. A reflection pool would cost every manager
//! several megabytes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::lists::ListLimit;

/// Upper bound for the inline size in bytes of a scalar, string, list or map.
const FIELD_BYTES: usize = 24;
/// Size in bytes of the allocator's smallest block.
const ALLOCATION_BYTES: usize = 32;
/// Number of elements for which a new `Vec` and a new `BTreeMap` allocate.
const MIN_LIST_CAPACITY: usize = 4;
const MIN_MAP_CAPACITY: usize = 11;
/// The nesting depth at which prost rejects a message.
const MAX_DEPTH: usize = 100;

// Values of `FieldDescriptorProto.label` and `FieldDescriptorProto.type`.
const LABEL_REPEATED: i32 = 3;
const TYPE_STRING: i32 = 9;
const TYPE_MESSAGE: i32 = 11;
const TYPE_BYTES: i32 = 12;

// The parts of descriptor.proto that this module reads.
#[derive(Message)]
struct FileSet {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "4")]
    messages: Vec<Descriptor>,
    #[prost(message, repeated, tag = "6")]
    services: Vec<Service>,
}

#[derive(Message)]
struct Descriptor {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    #[prost(message, repeated, tag = "3")]
    nested: Vec<Descriptor>,
}

#[derive(Message)]
struct Field {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "3")]
    number: u32,
    #[prost(int32, tag = "4")]
    label: i32,
    #[prost(int32, tag = "5")]
    kind: i32,
    #[prost(string, tag = "6")]
    type_name: String,
}

#[derive(Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<Rpc>,
}

#[derive(Message)]
struct Rpc {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    input: String,
    #[prost(string, tag = "3")]
    output: String,
}

/// The memory layout of one field.
pub(super) struct FieldLayout {
    /// The name, as `Message.field`.
    pub(super) name: Box<str>,
    pub(super) number: u32,
    pub(super) message: MessageType,
    /// The limits of a repeated field or a map.
    pub(super) list: Option<&'static ListLimit>,
    /// Size of an element in bytes, or 0 if the field is not repeated.
    element_bytes: u32,
    is_map: bool,
    pub(super) is_numeric: bool,
}

impl FieldLayout {
    /// Returns the name without that of the message.
    pub(super) fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }
}

struct Schema {
    /// The fields of each [`MessageType`].
    layouts: Vec<Vec<FieldLayout>>,
    /// Request and response types by gRPC path.
    rpcs: BTreeMap<String, [MessageType; 2]>,
    service_spec: MessageType,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let set = FileSet::decode(shoal_proto::FILE_DESCRIPTOR_SET).expect("valid descriptors");
    let mut index = TypeIndex(Vec::new());
    set.files.iter().for_each(|file| index.add(&format!(".{}", file.package), &file.messages));
    index.0.sort_by(|(name, _), (other, _)| name.cmp(other));

    let mut rpcs = BTreeMap::new();
    for file in &set.files {
        for service in &file.services {
            rpcs.extend(service.methods.iter().map(|rpc| {
                let path = format!("/{}.{}/{}", file.package, service.name, rpc.name);
                (path, [index.find(&rpc.input), index.find(&rpc.output)])
            }));
        }
    }

    let layouts = index.0.iter().map(|(name, message)| {
        message.fields.iter().map(|field| index.layout(name, field)).collect()
    });
    Schema { layouts: layouts.collect(), rpcs, service_spec: index.find(".shoal.v1.ServiceSpec") }
});

/// All message types, sorted by full name.
struct TypeIndex<'a>(Vec<(String, &'a Descriptor)>);

impl<'a> TypeIndex<'a> {
    fn add(&mut self, scope: &str, messages: &'a [Descriptor]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name);
            self.add(&name, &message.nested);
            self.0.push((name, message));
        }
    }

    fn find(&self, name: &str) -> MessageType {
        MessageType(self.0.binary_search_by(|(known, _)| known.as_str().cmp(name)).ok())
    }

    /// Returns an upper bound for the size of one value of `field`. No message of the API contains
    /// itself outside a list.
    fn value_bytes(&self, field: &Field) -> usize {
        let MessageType(Some(position)) = self.find(&field.type_name) else { return FIELD_BYTES };
        let inline = |inner: &Field| match inner.label {
            LABEL_REPEATED => FIELD_BYTES,
            _ => self.value_bytes(inner),
        };
        size_of::<usize>() + self.0[position].1.fields.iter().map(inline).sum::<usize>()
    }

    fn layout(&self, parent: &str, field: &Field) -> FieldLayout {
        let is_repeated = field.label == LABEL_REPEATED;
        let name = format!("{}.{}", parent.rsplit('.').next().unwrap_or_default(), field.name);
        FieldLayout {
            list: is_repeated.then(|| ListLimit::of(&name)),
            name: name.into(),
            number: field.number,
            message: self.find(&field.type_name),
            element_bytes: if is_repeated { self.value_bytes(field) as u32 } else { 0 },
            // The entry type of a map is nested in the message that has the map.
            is_map: field.type_name.strip_prefix(parent).is_some_and(|rest| rest.starts_with('.')),
            is_numeric: !matches!(field.kind, TYPE_STRING | TYPE_MESSAGE | TYPE_BYTES),
        }
    }
}

/// The type of a message. The types of gRPC's own services are unknown and count as plain bytes.
///
/// It holds a position in `Schema::layouts`, or `None` for a scalar or an unknown type.
#[derive(Debug, Clone, Copy, Default)]
pub struct MessageType(Option<usize>);

impl MessageType {
    /// Returns the request type of the RPC at `path`.
    #[must_use]
    pub fn request(path: &str) -> Self {
        SCHEMA.rpcs.get(path).map(|[request, _]| *request).unwrap_or_default()
    }

    /// Returns the response type of the RPC at `path`.
    #[must_use]
    pub fn response(path: &str) -> Self {
        SCHEMA.rpcs.get(path).map(|[_, response]| *response).unwrap_or_default()
    }

    pub(super) fn service_spec() -> Self {
        SCHEMA.service_spec
    }

    pub(super) fn fields(self) -> &'static [FieldLayout] {
        match self.0 {
            Some(position) => &SCHEMA.layouts[position],
            None => &[],
        }
    }

    pub(super) fn field(self, number: u32) -> Option<&'static FieldLayout> {
        self.fields().iter().find(|field| field.number == number)
    }

    /// Returns an upper estimate of the heap memory in bytes that decoding `message` allocates.
    ///
    /// Returns `None` for a malformed message, which must not be decoded: prost notices that a field
    /// overruns its parent only after it has decoded the field.
    #[must_use]
    pub fn decoded_size(self, message: &[u8]) -> Option<u64> {
        Some(message.len() as u64 + self.overhead(message, MAX_DEPTH)?)
    }

    /// Estimates the bytes that decoding allocates beyond the encoded size. `depth` is the number
    /// of nesting levels that are still allowed.
    fn overhead(self, mut message: &[u8], depth: usize) -> Option<u64> {
        let Some(position) = self.0 else { return Some(0) };
        let fields = &SCHEMA.layouts[position];
        let mut total = 0;
        let mut previous_number = 0;

        while !message.is_empty() {
            let (number, content) = next_field(&mut message)?;
            let Some(field) = fields.iter().find(|field| field.number == number) else { continue };

            // The first of consecutive elements is charged for the initial allocation.
            let is_first = number != previous_number;
            previous_number = number;
            let capacity = match (is_first, field.is_map) {
                (true, true) => MIN_MAP_CAPACITY,
                (true, false) => MIN_LIST_CAPACITY,
                // Lists and maps are at least half full, so a further element costs two slots.
                (false, _) => 2,
            };

            total += capacity as u64 * u64::from(field.element_bytes);
            total += match field.message {
                MessageType(Some(_)) => field.message.overhead(content, depth.checked_sub(1)?)?,
                // Each byte of a packed list can be a 64-bit element in a half-full list.
                _ if field.is_numeric => content.len() as u64 * 2 * size_of::<u64>() as u64,
                _ => ALLOCATION_BYTES as u64,
            };
        }
        Some(total)
    }
}

/// Reads a field. Returns its number, and its content if it is length-delimited.
pub(super) fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, kind) = decode_key(message).ok()?;
    if kind != WireType::LengthDelimited {
        skip_field(kind, number, message, DecodeContext::default()).ok()?;
        return Some((number, &[]));
    }
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    let (content, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some((number, content))
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ListTasksResponse, LogEntry, PublishLogsRequest, StreamCursor, Task};

    use super::*;

    fn log_size(entry: LogEntry) -> usize {
        let request = PublishLogsRequest { entries: vec![entry], ..Default::default() };
        let kind = MessageType::request("/shoal.v1.Dispatcher/PublishLogs");
        kind.decoded_size(&request.encode_to_vec()).unwrap() as usize
    }

    #[test]
    fn estimate_covers_empty_elements_at_any_depth() {
        let after = vec![StreamCursor::default(); 1000];
        let actual = size_of_val(&*after);
        assert!(log_size(LogEntry { after, ..Default::default() }) > 2 * actual);
        let list = ListTasksResponse { tasks: vec![Task::default(); 100], ..Default::default() };
        let kind = MessageType::response("/shoal.v1.Control/ListTasks");
        let estimate = kind.decoded_size(&list.encode_to_vec()).unwrap() as usize;
        assert!(estimate > 2 * size_of_val(&*list.tasks));
    }

    #[test]
    fn bytes_that_look_like_fields_count_once() {
        let line = [0x52, 0].repeat(50_000);
        let added =
            log_size(LogEntry { line, ..Default::default() }) - log_size(LogEntry::default());
        assert!((100_000..100_100).contains(&added), "{added}");
    }

    #[test]
    fn field_that_overruns_its_parent_is_malformed() {
        let kind = MessageType::request("/shoal.v1.Dispatcher/PublishLogs");
        assert_eq!(kind.decoded_size(&[0x12, 2, 0x52, 2, 0x08, 1]), None);
    }
}
