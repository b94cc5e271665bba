//! Refuses a request whose changes do not fit in one Raft log entry, before they are proposed. A
//! plan can therefore fail as its deploy would.

use prost::Message as _;
use shoal_core::store::{Change, Changes, Object};
use shoal_proto::api::largest_field;
use shoal_proto::{ByteSize, v1};
use tonic::Status;

use crate::raft::MAX_ENTRY_SIZE;

/// Space in a log entry for its ID, time and author, in bytes.
const HEADER_BYTES: usize = 1 << 10;
/// Maximum number of secrets and configs that an error names.
const MAX_NAMED: usize = 3;

/// Checks the encoded size of `changes`. The error names their largest part.
pub(super) fn check(changes: &Changes) -> Result<(), Status> {
    let sizes = changes.as_slice().iter().map(|change| (change, encoded_len(change)));
    let sizes: Vec<(&Change, usize)> = sizes.collect();
    let total = HEADER_BYTES + sizes.iter().map(|(_, bytes)| bytes).sum::<usize>();
    if total <= MAX_ENTRY_SIZE {
        return Ok(());
    }

    // The size is rounded because timestamps make it vary by a few bytes.
    let mut message = format!(
        "the change is too large: it needs {} MiB, and the limit is {} MiB",
        total.div_ceil(1 << 20),
        MAX_ENTRY_SIZE >> 20
    );
    if let Some(part) = payload_data(changes, total).or_else(|| largest_object(&sizes)) {
        message = format!("{message}; its largest part is {part}");
    }
    Err(Status::invalid_argument(message))
}

fn encoded_len(change: &Change) -> usize {
    v1::ChangeSet { changes: vec![change.into()], ..Default::default() }.encoded_len()
}

/// Describes the new secrets, configs and project files, if they make up most of `total` bytes.
fn payload_data(changes: &Changes, total: usize) -> Option<String> {
    let mut payloads = Vec::new();
    for change in changes.as_slice() {
        if let Change::Put { object: Object::Payload(payload), .. } = change {
            payloads.push(payload);
        }
    }
    let bytes: usize = payloads.iter().map(|payload| payload.data.len()).sum();
    if bytes <= total / 2 {
        return None;
    }

    payloads.sort_by_key(|payload| std::cmp::Reverse(payload.data.len()));
    let names = payloads.iter().take(MAX_NAMED).map(|payload| payload.spec.name.as_str());
    Some(format!(
        "the data of {} secrets, configs and project files ({}), such as {}",
        payloads.len(),
        ByteSize(bytes as u64),
        names.collect::<Vec<_>>().join(", ")
    ))
}

/// Describes the largest field of the largest object. Revisions only repeat other objects.
fn largest_object(sizes: &[(&Change, usize)]) -> Option<String> {
    let objects = sizes.iter().filter_map(|(change, bytes)| match change {
        Change::Put { object: Object::Revision(_) | Object::StackRevision(_), .. } => None,
        Change::Put { object, .. } => Some((object, *bytes)),
        _ => None,
    });

    Some(match objects.max_by_key(|(_, bytes)| *bytes)?.0 {
        Object::Stack(stack) => format!(
            "{} of stack {}, which a deploy stores up to four times",
            largest_field::describe(&*stack.spec),
            stack.spec.name
        ),
        Object::Service(service) => {
            format!("{} of service {}", largest_field::describe(&*service.spec), service.spec.name)
        }
        other => largest_field::describe(&v1::Object::from(other)),
    })
}
