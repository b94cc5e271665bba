//! Serves `docker build --check` (BuildKit's `frontend/subrequests/lint`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt as _;
use serde_json::json;
use shoal_proto::v1::build_progress::Progress;
use tonic::Status;

use super::frontend::Attrs;
use super::job::Job;

/// Lints the Dockerfile, and returns the metadata from which the client prints the warnings.
pub(super) async fn run(job: &Job) -> Result<Attrs, Status> {
    let mut updates = job.start(job.spec.clone(), None).await?;
    let mut warnings = Vec::new();
    // Only the builder sees the Dockerfile of a remote context.
    let source_index = if job.spec.dockerfile.is_some() { 0 } else { -1 };
    while let Some(update) = updates.next().await {
        if let Some(Progress::Warning(warning)) = update?.progress
            && !warning.rule.is_empty()
        {
            let line = json!({ "line": warning.line });
            warnings.push(json!({
                "ruleName": warning.rule,
                "detail": warning.message,
                "location": { "sourceIndex": source_index, "ranges": [{ "start": line, "end": line }] },
            }));
        }
    }
    let source = json!({
        "filename": job.spec.dockerfile_name,
        "language": "Dockerfile",
        "data": STANDARD.encode(job.spec.dockerfile.as_deref().unwrap_or_default()),
    });
    let metadata = [
        ("result.statuscode", u8::from(!warnings.is_empty()).to_string()),
        ("result.json", format!("{:#}", json!({ "warnings": warnings, "sources": [source] }))),
        ("version", "1.0.0".to_owned()),
    ];
    Ok(metadata.map(|(key, value)| (key.to_owned(), value)).into())
}
