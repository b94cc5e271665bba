//! Compares the secrets and configs of the files with what Docker's containers can read. Otherwise,
//! a container that can edit the project could have any host file delivered to its successor.

use std::io::Read;

use http_body_util::{BodyExt, Limited};
use shoal_proto::v1::StackSpec;

use super::docker::Docker;
use super::plan::{Facts, specs};

/// Space for the headers and the padding in an archive of one file, in bytes.
const TAR_OVERHEAD: usize = 64 << 10;

/// Returns a risk for each secret or config that is new or has other contents.
pub(super) async fn changed(docker: &Docker, facts: &Facts, stack: &StackSpec) -> Vec<String> {
    let mut risks = Vec::new();
    for (name, spec) in specs(stack) {
        let Some(container) = facts.replicas(name).first().copied() else { continue };
        for used in &spec.task().container().payloads {
            let payload = stack.payloads.iter().find(|payload| {
                payload.key == used.payload_id
                    && payload.spec.as_ref().is_some_and(|spec| spec.kind == used.kind)
            });
            let expected = payload.filter(|payload| !payload.external).map(|payload| &payload.data);

            let limit = expected.map_or(0, Vec::len);
            let actual = read(docker, container.id(), &used.target, limit).await;
            if expected.is_none() || actual.as_ref() != expected {
                risks.push(format!(
                    "{name}: the secret or config {} is new, or differs from the one in its \
                     container; check its source in the files",
                    used.payload_id
                ));
            }
        }
    }
    risks
}

/// Reads a container's file. A file longer than `limit` bytes is truncated after one more byte, or
/// not returned.
async fn read(docker: &Docker, id: &str, path: &str, limit: usize) -> Option<Vec<u8>> {
    let path: String = form_urlencoded::byte_serialize(path.as_bytes()).collect();
    let body = docker.download(&format!("/containers/{id}/archive?path={path}")).await.ok()?;
    let bytes = Limited::new(body, limit + TAR_OVERHEAD).collect().await.ok()?.to_bytes();
    let mut archive = tar::Archive::new(&bytes[..]);
    let mut data = Vec::new();
    let file = archive.entries().ok()?.next()?.ok()?;
    file.take(limit as u64 + 1).read_to_end(&mut data).ok()?;
    Some(data)
}
