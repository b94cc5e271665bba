//! Refuses a project that does not fit in one request, and names the cause. The agent could only
//! state the limit, because it does not read such a request.

use prost::Message as _;
use shoal_proto::ByteSize;
use shoal_proto::api::largest_field;
use shoal_proto::v1::{DeployStackRequest, StackPayload};
use shoal_rpc::newer_client::MAX_REQUEST;

use crate::DeployError;

/// Space for the fields that a plan adds to a deploy request, in bytes.
const PLAN_BYTES: usize = 16;
/// Maximum number of secrets and configs that an error names.
const MAX_NAMED: usize = 3;

/// Checks the size of a complete request.
pub(crate) fn check(request: &DeployStackRequest) -> Result<(), DeployError> {
    let bytes = request.encoded_len() + PLAN_BYTES;
    if bytes <= MAX_REQUEST {
        return Ok(());
    }
    Err(DeployError::RequestTooLarge {
        size: ByteSize(bytes as u64),
        max: MAX_REQUEST >> 20,
        field: largest_field::describe(request),
    })
}

/// Describes `payloads` whose data, as far as it has been read, exceeds a request.
pub(crate) fn describe_excess(payloads: &[StackPayload]) -> String {
    let bytes: usize = payloads.iter().map(|payload| payload.data.len()).sum();
    let mut read: Vec<_> = payloads.iter().filter(|payload| !payload.data.is_empty()).collect();
    read.sort_by_key(|payload| std::cmp::Reverse(payload.data.len()));
    let names: Vec<_> = read.iter().take(MAX_NAMED).map(|payload| payload.key.as_str()).collect();
    format!(
        "{} of the stack's {} secrets and configs, such as {}, already total {}, and the limit \
         for all is {} MiB; put large files in an image or a bind mount, or split the stack",
        read.len(),
        payloads.len(),
        names.join(", "),
        ByteSize(bytes as u64),
        MAX_REQUEST >> 20
    )
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{StackSpec, StackVolume};

    use super::*;
    use crate::tests::MemoryProject;

    #[test]
    fn reading_stops_once_the_files_exceed_a_request() {
        for (kind, count, len, expected) in [
            ("configs", 300, 1_000_000, Some((18, "17.17MiB"))),
            ("secrets", 100, 400_000, Some((45, "17.17MiB"))),
            ("configs", 17, 1_000_000, None),
        ] {
            let keys: Vec<_> = (0..count).map(|number| format!("k{number:03}")).collect();
            let mut source = MemoryProject::new(&format!(
                "services: {{web: {{image: web, {kind}: [{}]}}}}\n{kind}: {{{}: {{file: f}}}}",
                keys.join(", "),
                keys.join(": {file: f}, ")
            ));
            source.files.insert("/shop/f", "x".repeat(len).leak());
            let mut stack = crate::load(&source, None).unwrap();

            let result = crate::read_files(&source, &mut stack);
            let read = stack.spec.payloads.iter().filter(|payload| !payload.data.is_empty());
            assert_eq!(read.count(), expected.map_or(count, |(read, _)| read));
            assert_eq!(result.is_ok(), expected.is_none());
            if let (Err(error), Some((read, sum))) = (result, expected) {
                let text = format!(
                    "{read} of the stack's {count} secrets and configs, such as k000, k001, k002, \
                     already total {sum}, and the limit for all is 17 MiB"
                );
                assert!(error.to_string().contains(&text), "{error}");
            }
        }
    }

    #[test]
    fn oversized_request_names_its_largest_field() {
        let name = "x".repeat(18 << 20);
        let volume = StackVolume { key: "data".to_owned(), name, ..Default::default() };
        let spec = Some(StackSpec { volumes: vec![volume], ..Default::default() });
        let error = check(&DeployStackRequest { spec, ..Default::default() }).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the stack has 18MiB, and the limit is 17 MiB; shorten spec.volumes[data].name (18MiB)"
        );
    }
}
