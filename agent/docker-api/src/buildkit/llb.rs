//! Recognizes the few LLB definitions that buildx itself creates. Shoal has no LLB solver.

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use super::messages::llb::{CopyAction, Definition, FileAction, Input, Op, OpMetadata, SourceOp};
use super::{USE_BUILDKIT, unsupported};

/// The scheme of a source that stands for a gateway reference.
const REFERENCE_SCHEME: &str = "shoal-build";

/// The meaning of a definition.
#[derive(Debug, PartialEq)]
pub(super) enum State {
    /// The result of another target.
    Reference(String),
    Remote(RemoteSource),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum RemoteSource {
    /// The URL of a Git repository or of an archive to extract.
    Context(String),
    /// The URL of a single file.
    File(String),
}

pub(super) fn raw_llb() -> Status {
    unsupported("LLB definitions", &format!("use a Dockerfile, or {USE_BUILDKIT}"))
}

pub(super) fn digest(data: &[u8]) -> String {
    format!("sha256:{:x}", Sha256::digest(data))
}

/// Returns a definition that the client can pass to another solve as an input.
pub(super) fn for_reference(reference: &str) -> Definition {
    let identifier = format!("{REFERENCE_SCHEME}://{reference}");
    let source = Some(SourceOp { identifier, ..SourceOp::default() });
    let source = Op { source, ..Op::default() }.encode_to_vec();
    let result = Op { inputs: vec![Input { digest: digest(&source) }], ..Op::default() };
    let description = [("llb.customname".to_owned(), reference.to_owned())].into();
    let metadata = [(digest(&source), OpMetadata { description })].into();
    Definition { ops: vec![source, result.encode_to_vec()], metadata }
}

/// Reads a definition that consists of one source and at most one copy from it.
pub(super) fn read(definition: &Definition) -> Result<State, Status> {
    recognize(&definition.ops).ok_or_else(raw_llb)
}

fn recognize(ops: &[Vec<u8>]) -> Option<State> {
    let source = Op::decode(ops.first()?.as_slice()).ok()?.source?;
    // The first operation is the source, and the last only points to the result.
    let copy = match ops {
        [_, _] => None,
        [_, op, _] => match &Op::decode(op.as_slice()).ok()?.file?.actions[..] {
            [FileAction { copy: Some(copy) }] if copy.destination == "/" => Some(copy.clone()),
            _ => return None,
        },
        _ => return None,
    };
    let url = source.identifier.clone();
    Some(match (source.identifier.split_once("://")?, copy) {
        ((REFERENCE_SCHEME, reference), None) => State::Reference(reference.to_owned()),
        (("http" | "https", _), None) => State::Remote(RemoteSource::File(url)),
        (("http" | "https", _), Some(CopyAction { unpack: true, .. })) => {
            State::Remote(RemoteSource::Context(url))
        }
        (("git", _), copy) => {
            let url = git_url(&source, &copy.unwrap_or_default().source)?;
            State::Remote(RemoteSource::Context(url))
        }
        _ => return None,
    })
}

/// Returns the context URL of the directory `subdir` in a Git source.
fn git_url(source: &SourceOp, subdir: &str) -> Option<String> {
    let fragment = source.identifier.split_once('#').unwrap_or_default().1;
    let (revision, dir) = fragment.split_once(':').unwrap_or((fragment, ""));
    let dir = format!("{dir}/{}", subdir.trim_matches('/'));
    let options = source.attrs.iter().filter_map(|(key, value)| match key.as_str() {
        "git.checksum" => Some(format!("checksum={value}")),
        "git.keepgitdir" => Some(format!("keep-git-dir={value}")),
        "git.skipsubmodules" => Some("submodules=false".to_owned()),
        _ => None,
    });
    let query = options.collect::<Vec<_>>().join("&");
    let url = format!("{}?{query}", source.attrs.get("git.fullurl")?);
    Some(format!("{}#{revision}:{}", url.trim_end_matches('?'), dir.trim_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_survives_a_round_trip_but_not_further_operations() {
        let mut definition = for_reference("a/0");
        assert_eq!(read(&definition).unwrap(), State::Reference("a/0".to_owned()));
        definition.ops.insert(1, Vec::new());
        assert!(read(&definition).unwrap_err().message().contains("buildx create"));
    }

    #[test]
    fn git_source_becomes_a_context_url() {
        let attrs = [("git.fullurl".to_owned(), "https://git.lan/a.git".to_owned())].into();
        let source = SourceOp { identifier: "git://git.lan/a.git#v1:src".to_owned(), attrs };
        assert_eq!(git_url(&source, "/web").unwrap(), "https://git.lan/a.git#v1:src/web");
    }
}
