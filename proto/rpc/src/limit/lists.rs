//! Limits the length of every list and map in a user's request, and the request's nesting depth.
//!
//! The limits follow from the protobuf descriptors, so a new field has [`DEFAULT`] unless
//! [`EXCEPTIONS`] lists it. They are checked on the encoded message, in linear time, before any
//! handler decodes it. They do not apply to stored objects or to messages between nodes.

use std::collections::BTreeMap;

use http::Request;
use prost::Message as _;
use shoal_proto::v1::ServiceSpec;
use tonic::Status;
use tonic::body::Body;

use super::schema::{FieldLayout, MessageType, next_field};
use crate::framing::{prepend_message, split_first_message};
use crate::newer_client::MAX_REQUEST;

/// Maximum number of nested messages in a request.
pub const MAX_DEPTH: usize = 32;
/// Maximum number of bytes of an object's name that an error quotes.
const MAX_QUOTED_BYTES: usize = 128;

/// The limits of a repeated field or a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListLimit {
    /// Maximum number of entries in one list.
    pub each: usize,
    /// Maximum number of entries in all lists of the field in one request, such as the mounts of all
    /// services of a stack. This bounds the product of nested lists.
    pub total: usize,
    /// The byte at which the managers split each string into further entries.
    separator: Option<u8>,
    /// Explains the field in an error, if its name does not.
    note: Option<&'static str>,
}

const DEFAULT: ListLimit = limit(1000, 20_000);
/// For lists that programs generate, and that are only read in sequence.
const LONG: ListLimit = limit(10_000, 200_000);
/// For lists with an entry per object of a node or of the cluster, or per port number.
const INVENTORY: ListLimit = limit(200_000, 200_000);
const CONSTRAINTS: ListLimit = ListLimit {
    separator: Some(b','),
    note: Some("counting each value of \"in (...)\""),
    ..limit(1000, 10_000)
};

/// The fields whose limits differ from [`DEFAULT`]. Keep docs/reference/limits.md in sync.
const EXCEPTIONS: &[(&str, ListLimit)] = &[
    // The work of the control loops grows faster than these lists.
    ("StackSpec.services", limit(500, 500)),
    ("Placement.spread", ListLimit { note: Some("placement preferences"), ..limit(16, 8000) }),
    ("Placement.constraints", CONSTRAINTS),
    ("ListNodesRequest.constraints", CONSTRAINTS),
    ("Placement.affinities", limit(100, 10_000)),
    ("Placement.platforms", limit(100, 10_000)),
    ("TaskSpec.networks", limit(256, 10_000)),
    ("TaskSpec.generic_reservations", limit(100, 10_000)),
    ("TaskSpec.volumes_from", limit(100, 2000)),
    ("ContainerSpec.mounts", limit(1000, 2000)),
    ("ServiceSpec.depends_on", limit(1000, 5000)),
    ("ServiceSpec.ports", limit(4096, 10_000)),
    ("ServiceSpec.routes", limit(1000, 5000)),
    ("EdgeSelector.constraints", limit(16, 16)),
    ("NotifierOptions.stacks", limit(100, 100)),
    ("DnsProvider.zones", limit(100, 100)),
    ("DnsProvider.stacks", limit(100, 100)),
    ("DnsProvider.wildcards", limit(100, 100)),
    ("DnsProvider.resolvers", limit(100, 100)),
    ("ContainerSpec.args", LONG),
    ("ContainerSpec.command", LONG),
    ("ContainerSpec.env", LONG),
    ("ContainerSpec.extra_hosts", LONG),
    ("ExecHeader.command", LONG),
    ("ExecHeader.env", LONG),
    ("HttpRoute.allow", LONG),
    ("IngressSettings.trusted_proxies", LONG),
    ("BuildSpec.args", LONG),
    ("ComposeProject.files", LONG),
    ("ComposeProject.variables", LONG),
    ("StackSource.file_variables", LONG),
    ("StackSource.mounts", LONG),
    ("VolumeFiles.files", LONG),
    // Each of the 256 checksums counts as its eight bytes.
    ("CompareVolumeFilesRequest.group_checksums", limit(2048, 2048)),
    ("ContainerConfig.exposed", INVENTORY),
    ("ContainerConfig.ports", INVENTORY),
    ("ContainerStatsRequest.containers", INVENTORY),
    ("DeleteSnapshotsRequest.ids", INVENTORY),
    ("ForgetSnapshotsRequest.ids", INVENTORY),
    ("ListMountChangesRequest.services", INVENTORY),
    ("PruneVolumesRequest.names", INVENTORY),
    ("SaveImagesRequest.images", INVENTORY),
    ("WatchRolloutRequest.services", INVENTORY),
];

const fn limit(each: usize, total: usize) -> ListLimit {
    ListLimit { each, total, separator: None, note: None }
}

impl ListLimit {
    /// Returns the limits of a field, given as `Message.field`.
    #[must_use]
    pub fn of(field: &str) -> &'static Self {
        let exception = EXCEPTIONS.iter().find(|(name, _)| *name == field);
        exception.map_or(&DEFAULT, |(_, limit)| limit)
    }

    /// Checks the length of one list, which an error calls `path`.
    ///
    /// # Errors
    /// Fails if `count` exceeds [`Self::each`].
    pub fn check(&self, path: &str, count: usize) -> Result<(), LimitError> {
        if count <= self.each {
            return Ok(());
        }
        let note = self.note.map(|note| format!(" ({note})")).unwrap_or_default();
        Err(LimitError::List { path: format!("{path}{note}"), count, limit: self.each })
    }
}

/// Error returned when a request exceeds a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    /// One list or map is too long.
    #[error("{path} has {count} entries, and the limit is {limit}; remove some of them")]
    List {
        /// Location of the list in the request.
        path: String,
        /// Number of entries.
        count: usize,
        /// Maximum number of entries.
        limit: usize,
    },
    /// The lists of one field are too long together.
    #[error(
        "{field} has {count} entries in total, and the limit is {limit}; remove \
         some of them, or split the stack"
    )]
    Total {
        /// The field, as `Message.field`.
        field: &'static str,
        /// Number of entries.
        count: usize,
        /// Maximum number of entries.
        limit: usize,
    },
    /// Messages are nested too deeply.
    #[error("the request has more than {MAX_DEPTH} levels of nested messages")]
    Depth,
    /// The request cannot be decoded.
    #[error("malformed protobuf message")]
    Malformed,
}

impl LimitError {
    /// Prefixes the location of a list with the field that contains it.
    fn within(mut self, parent: &str) -> Self {
        if let Self::List { path, .. } = &mut self {
            *path = format!("{parent}.{path}");
        }
        self
    }
}

impl From<LimitError> for Status {
    fn from(error: LimitError) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

/// Checks the first message of a user's call. Further messages of a stream carry only data. A
/// request whose type has no lists is returned unread.
///
/// # Errors
/// Returns `InvalidArgument` if the message exceeds a limit or is malformed.
pub async fn check_request(request: Request<Body>) -> Result<Request<Body>, Status> {
    let kind = MessageType::request(request.uri().path());
    if !has_lists(kind) {
        return Ok(request);
    }

    let (head, body) = request.into_parts();
    let (message, rest) = split_first_message(body, MAX_REQUEST).await?;
    check(kind, &message)?;
    Ok(Request::from_parts(head, prepend_message(&message, rest)))
}

/// Checks an encoded message of the type `kind`.
///
/// # Errors
/// Fails if the message exceeds a limit or is malformed.
pub fn check(kind: MessageType, message: &[u8]) -> Result<(), LimitError> {
    let mut totals = Totals::new();
    check_element(kind, message, MAX_DEPTH, &mut totals)?;

    for (field, count) in totals {
        let limit = ListLimit::of(field).total;
        if count > limit {
            return Err(LimitError::Total { field, count, limit });
        }
    }
    Ok(())
}

/// Checks the services that a stack would have after a change against the totals of one request.
///
/// # Errors
/// Fails if a total exceeds both its limit and its value `before` the change.
pub fn check_stack_growth(
    before: &[&ServiceSpec],
    after: &[&ServiceSpec],
) -> Result<(), LimitError> {
    let previous = stack_totals(before);
    for (field, count) in stack_totals(after) {
        let limit = ListLimit::of(field).total;
        if count > limit && count > previous.get(field).copied().unwrap_or(0) {
            return Err(LimitError::Total { field, count, limit });
        }
    }
    Ok(())
}

fn stack_totals(services: &[&ServiceSpec]) -> Totals {
    let kind = MessageType::service_spec();
    let mut totals = Totals::from([("StackSpec.services", services.len())]);
    for spec in services {
        // A stored list may exceed its own limit, which ends the count for that service early.
        let _ = check_element(kind, &spec.encode_to_vec(), MAX_DEPTH, &mut totals);
    }
    totals
}

/// Returns whether a message has a list or a map at any depth.
///
/// The recursion ends because no message of the API contains itself outside a list.
fn has_lists(kind: MessageType) -> bool {
    kind.fields().iter().any(|field| field.list.is_some() || has_lists(field.message))
}

/// Number of entries in the whole request, by `Message.field`.
type Totals = BTreeMap<&'static str, usize>;

/// Checks a request, or one element of a list.
fn check_element(
    kind: MessageType,
    message: &[u8],
    depth: usize,
    totals: &mut Totals,
) -> Result<(), LimitError> {
    let mut tally = Tally::default();
    tally.add(kind, message, depth, totals)?;
    tally.check(kind)
}

/// The lengths of a message's lists, by field number.
#[derive(Default)]
struct Tally {
    lists: BTreeMap<u32, usize>,
    /// The messages in fields that are not repeated. A decoder merges all occurrences of such a
    /// field and concatenates their lists, so they share one tally.
    nested: BTreeMap<u32, Tally>,
}

impl Tally {
    /// Counts the list entries in `message`, and checks the elements of its lists. `depth` is the
    /// number of nesting levels that are still allowed.
    fn add(
        &mut self,
        kind: MessageType,
        mut message: &[u8],
        depth: usize,
        totals: &mut Totals,
    ) -> Result<(), LimitError> {
        let depth = depth.checked_sub(1).ok_or(LimitError::Depth)?;
        while !message.is_empty() {
            let (number, content) = next_field(&mut message).ok_or(LimitError::Malformed)?;
            let Some(field) = kind.field(number) else { continue };

            if let Some(limit) = field.list {
                let entries = count_entries(field, limit, content);
                *self.lists.entry(number).or_default() += entries;
                *totals.entry(&*field.name).or_default() += entries;
            }

            // Scalars and messages without fields have no lists to count.
            if field.message.fields().is_empty() {
                continue;
            }
            if field.list.is_some() {
                check_element(field.message, content, depth, totals)
                    .map_err(|error| error.within(&element_path(field, content)))?;
            } else {
                let nested = self.nested.entry(number).or_default();
                nested
                    .add(field.message, content, depth, totals)
                    .map_err(|error| error.within(field.short_name()))?;
            }
        }
        Ok(())
    }

    fn check(&self, kind: MessageType) -> Result<(), LimitError> {
        for field in kind.fields() {
            if let Some((limit, count)) = field.list.zip(self.lists.get(&field.number)) {
                limit.check(field.short_name(), *count)?;
            }
            if let Some(nested) = self.nested.get(&field.number) {
                nested.check(field.message).map_err(|error| error.within(field.short_name()))?;
            }
        }
        Ok(())
    }
}

/// Returns the number of entries in one occurrence of a repeated field.
fn count_entries(field: &FieldLayout, limit: &ListLimit, content: &[u8]) -> usize {
    match limit.separator {
        Some(separator) => content.split(|byte| *byte == separator).count(),
        // Each byte of a packed list can be an element.
        None if field.is_numeric => content.len().max(1),
        None => 1,
    }
}

/// Describes an element of a list by its name, such as `services[web]`, if it has one.
fn element_path(list: &FieldLayout, mut element: &[u8]) -> String {
    let mut fields = list.message.fields().iter();
    let label = fields.find(|field| matches!(field.short_name(), "name" | "key" | "host"));

    while let Some((number, content)) = next_field(&mut element) {
        if label.is_some_and(|label| label.number == number) {
            let name = &content[..content.len().min(MAX_QUOTED_BYTES)];
            return format!("{}[{}]", list.short_name(), name.escape_ascii());
        }
    }
    list.short_name().to_owned()
}

#[cfg(test)]
mod tests;
