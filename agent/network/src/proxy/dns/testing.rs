//! Test helpers that encode DNS messages with an independent implementation.

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};

/// Encodes a message with one A question for `name`.
pub(super) fn message(id: u16, kind: MessageType, name: &str) -> Vec<u8> {
    let mut message = Message::new(id, kind, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}
