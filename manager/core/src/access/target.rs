//! Reads the name of the target from an encoded request, without decoding the other fields.

use prost::Message;

/// Partial view of a request that names its target in field 1.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Target {
    #[prost(string, tag = "1")]
    pub(super) name: String,
}

/// Partial view of a request whose field 1 is a header or spec that names the target.
#[derive(Clone, PartialEq, Message)]
pub(super) struct NestedTarget {
    #[prost(message, optional, tag = "1")]
    pub(super) inner: Option<Target>,
}

/// Partial view of a `PlanStackRequest` or an `AdmitStackRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PlanTarget {
    #[prost(message, optional, tag = "1")]
    pub(super) deploy: Option<NestedTarget>,
}

/// Returns the string in field 1.
///
/// # Errors
/// Fails if the message is malformed.
pub fn target(message: &[u8]) -> Result<String, prost::DecodeError> {
    Ok(Target::decode(message)?.name)
}

/// Returns the string in field 1 of the message in field 1.
///
/// # Errors
/// Fails if the message is malformed.
pub fn nested_target(message: &[u8]) -> Result<String, prost::DecodeError> {
    Ok(NestedTarget::decode(message)?.inner.unwrap_or_default().name)
}
