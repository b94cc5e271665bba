//! Removes the fields marked `debug_redact` from encoded responses. Only the messages that can
//! contain such fields are parsed.

mod excerpt;
pub(super) mod masks;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::encoding::{self, DecodeContext, WireType};
use prost_reflect::{FieldDescriptor, Kind};
use shoal_proto::api::descriptor::DESCRIPTORS;

use super::Policy;

/// Replaces the value of an environment variable or map entry.
const MASK: &[u8] = b"<redacted>";

/// The treatment of a field that is not copied unchanged.
enum Action {
    Omit,
    /// Keeps the name of a `NAME=value` string.
    MaskVariable,
    /// Keeps the key of a map entry.
    MaskEntry,
    /// Removes the command from an event action of the form `exec_start: COMMAND`.
    MaskExec,
    /// Keeps the first line of a message. The rest is the output of a database, which can quote rows.
    MaskOutput,
    /// Redacts a nested message of the named type.
    Descend(String),
}

/// The rules for redacting one message type.
#[derive(Default)]
pub struct Redaction {
    actions: BTreeMap<u32, Action>,
    /// The number of the field that identifies the owner, and the test for its value.
    owner: Option<(u32, OwnerTest)>,
    /// Restores the harmless parts of the omitted fields.
    excerpt: Option<excerpt::Excerpt>,
}

/// Returns whether the user owns the object with the given ID.
type OwnerTest = fn(&Policy<'_>, &str) -> Option<bool>;

/// The messages that their owners see in full, each with the field that identifies the owner.
const OWNERS: [(&str, &str, OwnerTest); 6] = [
    ("GitSource", "stack", |policy, name| Some(policy.manages(name))),
    ("VolumeOperation", "id", |policy, id| Some(policy.owns_restore(id))),
    ("Stack", "id", |policy, id| Some(policy.manages_id(id.parse().ok()))),
    ("Service", "stack_id", |policy, id| Some(policy.manages_id(id.parse().ok()))),
    ("Task", "service_id", |policy, id| {
        Some(policy.manages_id(policy.store.service(id.parse().ok()?)?.stack))
    }),
    ("Payload", "id", |policy, id| {
        Some(policy.owns_payload(policy.store.payload(id.parse().ok()?)?))
    }),
];

/// The rules of every message type that can contain a sensitive field, by full name.
static RULES: LazyLock<BTreeMap<String, Redaction>> = LazyLock::new(|| {
    let mut queue = Vec::new();
    let mut uses: BTreeMap<String, Vec<FieldDescriptor>> = BTreeMap::new();
    for message in DESCRIPTORS.all_messages() {
        for field in message.fields() {
            if let Some(action) = marked_action(&field) {
                queue.push((field, action));
            } else if let Kind::Message(inner) = field.kind() {
                uses.entry(inner.full_name().to_owned()).or_default().push(field);
            }
        }
    }

    // Walk outward from the marked fields, so that each enclosing message descends into them.
    let mut rules: BTreeMap<String, Redaction> = BTreeMap::new();
    while let Some((field, action)) = queue.pop() {
        let message = field.parent_message();
        let name = message.full_name();
        let rule = rules.entry(name.to_owned()).or_default();
        rule.actions.insert(field.number(), action);
        let owner = OWNERS.into_iter().find(|(owned, ..)| *owned == message.name());
        rule.owner =
            owner.and_then(|(_, id, test)| Some((message.get_field_by_name(id)?.number(), test)));
        rule.excerpt = excerpt::of(message.name());
        let outer = uses.remove(name).into_iter().flatten();
        queue.extend(outer.map(|outer| (outer, Action::Descend(name.to_owned()))));
    }
    rules
});

fn marked_action(field: &FieldDescriptor) -> Option<Action> {
    if field.full_name() == "shoal.v1.HistoryEntry.action" {
        return Some(Action::MaskExec);
    }
    if matches!(
        field.full_name(),
        "shoal.v1.VolumeOperation.error"
            | "shoal.v1.BackupResult.warnings"
            | "shoal.v1.RecoveredVolume.message"
    ) {
        return Some(Action::MaskOutput);
    }

    let is_marked = field.options().get_field_by_name("debug_redact")?.as_bool()?;
    is_marked.then(|| match field.kind() {
        Kind::Message(entry)
            if field.is_map() && entry.map_entry_value_field().kind() == Kind::String =>
        {
            Action::MaskEntry
        }
        Kind::String if field.name() == "env" => Action::MaskVariable,
        _ => Action::Omit,
    })
}

impl Redaction {
    /// Returns the rules for the responses of the RPC at `path`, unless they are never sensitive.
    #[must_use]
    pub fn of_responses(path: &str) -> Option<&'static Self> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        let service = DESCRIPTORS.get_service_by_name(service)?;
        let method = service.methods().find(|method| method.name() == name)?;
        RULES.get(method.output().full_name())
    }
}

/// One field of an encoded message.
struct Field<'a> {
    number: u32,
    /// The field's whole encoding.
    encoded: &'a [u8],
    /// The value, without the length of a length-delimited field.
    value: &'a [u8],
}

fn split_fields(mut message: &[u8]) -> Result<Vec<Field<'_>>, prost::DecodeError> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let start = message;
        let (number, kind) = encoding::decode_key(&mut message)?;
        let mut value = message;
        encoding::skip_field(kind, number, &mut message, DecodeContext::default())?;
        if kind == WireType::LengthDelimited {
            encoding::decode_varint(&mut value)?;
        }
        let encoded = &start[..start.len() - message.len()];
        fields.push(Field { number, encoded, value: &value[..value.len() - message.len()] });
    }
    Ok(fields)
}

/// Masks what follows the first `separator`.
fn mask_after(text: &[u8], separator: u8) -> Vec<u8> {
    let end = text.iter().position(|byte| *byte == separator);
    end.map_or_else(|| text.to_vec(), |end| [&text[..=end], MASK].concat())
}

impl Policy<'_> {
    /// Returns an encoded message without the sensitive values of objects that the user does not
    /// manage.
    ///
    /// # Errors
    /// Fails if the message is malformed.
    pub fn redact(&self, rules: &Redaction, message: &[u8]) -> Result<Vec<u8>, prost::DecodeError> {
        let fields = split_fields(message)?;
        let is_own = rules.owner.and_then(|(number, test)| {
            let id = fields.iter().rfind(|field| field.number == number)?;
            test(self, std::str::from_utf8(id.value).ok()?)
        });
        if is_own == Some(true) {
            return Ok(message.to_vec());
        }

        let mut output = Vec::with_capacity(message.len());
        for Field { number, encoded, value } in fields {
            let replacement = match rules.actions.get(&number) {
                Some(Action::Omit) => continue,
                Some(Action::MaskOutput) => mask_after(value, b'\n'),
                Some(Action::MaskVariable) => mask_after(value, b'='),
                Some(Action::MaskExec) if value.starts_with(b"exec_") => mask_after(value, b' '),
                Some(Action::MaskEntry) => {
                    // In a map entry, field 1 is the key and field 2 is the value.
                    let key = split_fields(value)?.into_iter().find(|field| field.number == 1);
                    let mut entry = key.map(|key| key.encoded.to_vec()).unwrap_or_default();
                    encoding::bytes::encode(2, &MASK.to_vec(), &mut entry);
                    entry
                }
                Some(Action::Descend(name)) => self.redact(&RULES[name], value)?,
                Some(Action::MaskExec) | None => {
                    output.extend_from_slice(encoded);
                    continue;
                }
            };
            encoding::bytes::encode(number, &replacement, &mut output);
        }

        // A decoder merges concatenated messages.
        if let Some(excerpt) = rules.excerpt {
            output.extend(excerpt(self.store, message)?);
        }
        Ok(output)
    }
}
