//! Parses `--platform` values.

use shoal_proto::v1::Platform;

/// Parses an image platform.
///
/// # Errors
///
/// Returns an error unless `text` has the form `OS/ARCHITECTURE[/VARIANT]`.
pub(crate) fn platform(text: &str) -> Result<Platform, String> {
    let read = text.parse::<shoal_proto::spec::platform::Platform>();
    read.map(Platform::from).map_err(|error| error.to_string())
}
