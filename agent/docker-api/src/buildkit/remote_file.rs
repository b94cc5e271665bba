//! Reads one file from a URL or a Git repository, by means of a build that exports only that file.
//!
//! buildx does this for `--file URL`, for remote bake files, and to look for a policy in every
//! remote context.

use std::io::Read as _;

use futures_util::{StreamExt as _, stream};
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::{BuildContext, BuildOutput, BuildSpec};
use shoal_rpc::client::Client;
use tonic::Status;

use super::llb::RemoteSource;
use super::{USE_BUILDKIT, unsupported};

const MAX_ARCHIVE_BYTES: usize = 3 << 20;

/// Returns the contents of `path`. Clients recognize a missing file by the phrase "not found".
pub(super) async fn read(
    mut client: Client,
    source: RemoteSource,
    path: &str,
) -> Result<Vec<u8>, Status> {
    let (instruction, file, context) = match source {
        RemoteSource::Context(url) => ("COPY", path.to_owned(), Some(Source::Url(url))),
        RemoteSource::File(url) => ("ADD", url, None),
    };
    let spec = BuildSpec {
        context: context.map(|source| BuildContext { source: Some(source) }),
        dockerfile: Some(format!("FROM scratch\nARG FILE\n{instruction} [\"$FILE\", \"/file\"]")),
        ignore: Some(String::new()),
        args: [("FILE".to_owned(), file)].into(),
        output: Some(BuildOutput { kind: Kind::Files.into() }),
        ..BuildSpec::default()
    };
    let requests = crate::build::requests(spec, stream::empty().boxed());
    let mut updates = client.builds.build(requests).await?.into_inner();
    let mut archive = Vec::new();
    while let Some(update) = updates.message().await? {
        if let Some(Progress::Archive(chunk)) = update.progress {
            archive.extend_from_slice(&chunk);
        }
        if archive.len() > MAX_ARCHIVE_BYTES {
            return Err(Status::out_of_range(format!("{path} is too large; download it first")));
        }
    }
    // The client would load the policy and assume that the builder enforces it.
    if path.ends_with(".rego") {
        return Err(unsupported(&format!("the build policy {path}"), USE_BUILDKIT));
    }
    let mut data = Vec::new();
    for entry in tar::Archive::new(archive.as_slice()).entries()?.take(1) {
        entry?.take(MAX_ARCHIVE_BYTES as u64).read_to_end(&mut data)?;
    }
    Ok(data)
}
