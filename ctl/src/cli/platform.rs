//! What images are for, as people write it.

use shoal_proto::v1::Platform;

/// # Errors
/// Not `OS/ARCHITECTURE[/VARIANT]`.
pub(crate) fn platform(text: &str) -> Result<Platform, String> {
    let read = text.parse::<shoal_proto::spec::platform::Platform>();
    read.map(Platform::from).map_err(|error| error.to_string())
}
