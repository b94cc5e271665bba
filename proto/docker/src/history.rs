//! The build history of an image, as `docker history` shows it.

use serde_json::Value;
use shoal_proto::Timestamp;
use shoal_proto::v1::InspectImageResponse;

/// Docker's placeholder for a step that has no image ID.
pub const MISSING_ID: &str = "<missing>";

/// A history entry: a layer or a metadata change.
#[derive(Debug, Default)]
pub struct Step {
    /// The time of the step, if recorded.
    pub created: Option<Timestamp>,
    /// The instruction or command.
    pub created_by: String,
    /// The size of the step's layer in bytes, or 0 for a metadata change.
    pub size: u64,
    /// The commit message.
    pub comment: String,
}

/// The API withheld the image's config from the caller.
#[derive(Debug, thiserror::Error)]
#[error("permission denied: an image's history needs the admin role")]
pub struct RedactedError;

/// Returns the history, oldest first.
///
/// # Errors
///
/// Fails if the image's config was redacted.
pub fn steps(details: &InspectImageResponse) -> Result<Vec<Step>, RedactedError> {
    let config: Value = serde_json::from_str(&details.config).map_err(|_| RedactedError)?;
    let mut sizes = details.layers.iter().map(|layer| layer.size);
    let mut steps = Vec::new();
    for step in config["history"].as_array().into_iter().flatten() {
        let text = |name: &str| step[name].as_str().unwrap_or_default().to_owned();
        let size = if step["empty_layer"] == true { 0 } else { sizes.next().unwrap_or(0) };
        let created = text("created").parse::<jiff::Timestamp>().ok();
        let created =
            created.map(|at| Timestamp { seconds: at.as_second(), nanos: at.subsec_nanosecond() });
        steps.push(Step {
            created,
            created_by: text("created_by"),
            size,
            comment: text("comment"),
        });
    }
    // Layers without a history entry.
    steps.extend(sizes.map(|size| Step { size, ..Step::default() }));
    Ok(steps)
}
