//! Generates random protobuf requests from an API's descriptors, covering every field of every RPC
//! and the boundary values of each type.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use crate::Random;

/// Maximum nesting depth of generated messages. The decoder accepts up to 100.
const MAX_DEPTH: usize = 8;
/// Maximum dictionary size.
const MAX_WORDS: usize = 400;
/// Length range of the IDs and names learned from responses.
const WORD_LEN: std::ops::Range<usize> = 2..64;

/// An RPC method.
#[derive(Debug, Clone)]
pub struct Call {
    /// Service name without the package.
    pub service: String,
    /// Request path: `/package.Service/Method`.
    pub path: String,
    /// Whether the method is client-streaming.
    pub client_streaming: bool,
    /// Valid first message, sent half of the time so that the fuzzer gets past the initial checks.
    pub first_message: Option<Vec<u8>>,
    input: String,
}

/// The methods and message types of an API.
#[derive(Default)]
pub struct Schema {
    messages: BTreeMap<String, DescriptorProto>,
    enums: BTreeMap<String, EnumDescriptorProto>,
    calls: Vec<Call>,
}

/// Dictionary of known names and IDs, so that some requests refer to existing objects.
pub struct Dictionary(Vec<String>);

impl Dictionary {
    /// Creates a dictionary from seed words.
    #[must_use]
    pub fn new(words: &[&str]) -> Self {
        Self(words.iter().map(|&word| word.to_owned()).collect())
    }

    /// Adds the names and IDs found in a response.
    pub fn learn(&mut self, response: &[u8], random: &mut Random) {
        for word in response.split(|byte| !byte.is_ascii_alphanumeric() && !b"-_./".contains(byte))
        {
            let Ok(word) = std::str::from_utf8(word) else { continue };
            if !WORD_LEN.contains(&word.len()) || self.0.iter().any(|known| known == word) {
                continue;
            }
            match self.0.len() {
                MAX_WORDS.. => *random.pick_mut(&mut self.0) = word.to_owned(),
                _ => self.0.push(word.to_owned()),
            }
        }
    }
}

impl Schema {
    /// Builds a schema from an encoded `FileDescriptorSet`.
    ///
    /// # Panics
    ///
    /// Panics if the descriptors cannot be decoded.
    #[must_use]
    pub fn from_descriptors(descriptors: &[u8]) -> Self {
        let files =
            FileDescriptorSet::decode(descriptors).expect("generated descriptors are valid");
        let mut schema = Self::default();
        for file in files.file {
            let package = file.package().to_owned();
            for service in file.service {
                let name = service.name().to_owned();
                schema.calls.extend(service.method.iter().map(|method| Call {
                    service: name.clone(),
                    path: format!("/{package}.{name}/{}", method.name()),
                    client_streaming: method.client_streaming(),
                    first_message: None,
                    input: method.input_type().to_owned(),
                }));
            }
            schema.add(&format!(".{package}"), file.message_type, file.enum_type);
        }
        schema
    }

    fn add(
        &mut self,
        scope: &str,
        messages: Vec<DescriptorProto>,
        enums: Vec<EnumDescriptorProto>,
    ) {
        for enumeration in enums {
            self.enums.insert(format!("{scope}.{}", enumeration.name()), enumeration);
        }
        for mut message in messages {
            let name = format!("{scope}.{}", message.name());
            let nested = std::mem::take(&mut message.nested_type);
            self.add(&name, nested, std::mem::take(&mut message.enum_type));
            self.messages.insert(name, message);
        }
    }

    /// Sets the message that starts half of all calls to `path`.
    ///
    /// # Panics
    ///
    /// Panics if the method does not exist.
    pub fn set_first_message(&mut self, path: &str, message: &impl prost::Message) {
        let call = self.calls.iter_mut().find(|call| call.path == path);
        call.expect("the method should exist").first_message = Some(message.encode_to_vec());
    }

    /// Excludes fields from generation, for example because they could harm the test host.
    ///
    /// # Panics
    ///
    /// Panics if the message or a field does not exist.
    pub fn exclude_fields(&mut self, message: &str, fields: &[&str]) {
        let message = self.messages.get_mut(message).expect("the message type should exist");
        for field in fields {
            let count = message.field.len();
            message.field.retain(|candidate| candidate.name() != *field);
            assert!(message.field.len() < count, "unknown field {field}");
        }
    }

    /// Returns the methods of the given services.
    ///
    /// # Panics
    ///
    /// Panics if a service does not exist.
    #[must_use]
    pub fn calls_of(&self, services: &[&str]) -> Vec<&Call> {
        for service in services {
            assert!(self.services().contains(service), "unknown service {service}");
        }
        self.calls.iter().filter(|call| services.contains(&call.service.as_str())).collect()
    }

    /// Returns the names of all services.
    #[must_use]
    pub fn services(&self) -> BTreeSet<&str> {
        self.calls.iter().map(|call| call.service.as_str()).collect()
    }

    /// Generates an encoded request for `call`, occasionally with a flipped bit.
    #[must_use]
    pub fn generate(&self, call: &Call, words: &Dictionary, random: &mut Random) -> Vec<u8> {
        let mut message = self.message(&call.input, words, random, 0);
        if random.below(30) == 0 && !message.is_empty() {
            let at = random.below(message.len());
            message[at] ^= 1 << random.below(8);
        }
        message
    }

    fn message(
        &self,
        name: &str,
        words: &Dictionary,
        random: &mut Random,
        depth: usize,
    ) -> Vec<u8> {
        let mut bytes = Vec::new();
        let Some(message) = self.messages.get(name) else { return bytes };
        // Vary the density from nearly empty to fully populated.
        let density = 1 + random.below(9);
        for field in &message.field {
            if random.below(10) > density {
                continue;
            }
            let count = match field.label() {
                Label::Repeated if random.below(60) == 0 && depth < 2 => random.below(300),
                Label::Repeated => random.below(4),
                Label::Optional | Label::Required => 1,
            };
            for _ in 0..count {
                self.field(field, words, random, depth, &mut bytes);
            }
        }
        bytes
    }

    fn field(
        &self,
        field: &FieldDescriptorProto,
        words: &Dictionary,
        random: &mut Random,
        depth: usize,
        bytes: &mut Vec<u8>,
    ) {
        let number = u32::try_from(field.number()).unwrap_or_default();
        let delimited = |content: &[u8], bytes: &mut Vec<u8>| {
            encode_key(number, WireType::LengthDelimited, bytes);
            encode_varint(content.len() as u64, bytes);
            bytes.extend(content);
        };
        match field.r#type() {
            Type::Message | Type::Group if depth >= MAX_DEPTH => {}
            Type::Message | Type::Group => {
                let content = self.message(field.type_name(), words, random, depth + 1);
                delimited(&content, bytes);
            }
            Type::String | Type::Bytes => delimited(&text(words, random), bytes),
            Type::Enum => {
                let known = self
                    .enums
                    .get(field.type_name())
                    .map_or(0, |enumeration| enumeration.value.len());
                let value = match random.below(12) {
                    0 => integer(random),
                    _ => random.below(known + 1) as u64,
                };
                encode_key(number, WireType::Varint, bytes);
                encode_varint(value, bytes);
            }
            Type::Double | Type::Fixed64 | Type::Sfixed64 => {
                let value = [0.0, 1.0, -1.0, 0.5, 1e300, f64::NAN, f64::INFINITY, f64::MIN];
                encode_key(number, WireType::SixtyFourBit, bytes);
                bytes.extend(random.pick(&value).to_le_bytes());
            }
            Type::Float | Type::Fixed32 | Type::Sfixed32 => {
                let value = [0.0, 1.0, -1.0, f32::NAN, f32::INFINITY, f32::MIN];
                encode_key(number, WireType::ThirtyTwoBit, bytes);
                bytes.extend(random.pick(&value).to_le_bytes());
            }
            Type::Bool => {
                encode_key(number, WireType::Varint, bytes);
                encode_varint(random.below(2) as u64, bytes);
            }
            Type::Int32
            | Type::Int64
            | Type::Uint32
            | Type::Uint64
            | Type::Sint32
            | Type::Sint64 => {
                encode_key(number, WireType::Varint, bytes);
                encode_varint(integer(random), bytes);
            }
        }
    }
}

fn integer(random: &mut Random) -> u64 {
    let edges = [i64::MIN, i64::MAX, i64::MAX - 1, -1, i64::from(i32::MIN), i64::from(i32::MAX)];
    match random.below(8) {
        0 => *random.pick(&edges) as u64,
        1 => 1 << random.below(64),
        2 => random.below(70_000) as u64,
        _ => random.below(10) as u64,
    }
}

fn text(words: &Dictionary, random: &mut Random) -> Vec<u8> {
    let odd =
        ["", "\0", "..", "/", "é\u{202e}", "\n", "*", "-1", "%s", "{{.Node.ID}}", "a=b", "::1/0"];
    match random.below(24) {
        0 | 1 => random.pick(&odd).as_bytes().to_vec(),
        2 => vec![b'x'; random.below(600)],
        3 if random.below(20) == 0 => vec![b'y'; random.below(200_000)],
        4 => (0..random.below(20)).map(|_| random.below(256) as u8).collect(),
        _ => random.pick(&words.0).as_bytes().to_vec(),
    }
}
