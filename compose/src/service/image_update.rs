//! Converts `x-shoal-image-update:`. The managers check the ranges and the time zone.

use shoal_proto::v1::{ImageUpdateMode, ImageUpdatePolicy};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

const KEY: &str = "x-shoal-image-update";

pub(super) fn read(
    service: &mut Section<'_>,
    image: &str,
    log: &mut Log,
) -> Option<ImageUpdatePolicy> {
    // The managers cannot tell a digest in the file from one that the client has resolved.
    if image.contains('@') {
        service.warn_no_effect(KEY, "the image is pinned to a digest", log);
        return None;
    }
    let mut section = service.subsection(KEY)?;
    let mode = match section.text("mode").as_deref() {
        Some("auto") => Some(ImageUpdateMode::Auto),
        Some("notify") => Some(ImageUpdateMode::Notify),
        _ => None,
    };
    let schedule = section.parsed("schedule", log, super::schedule::cron).unwrap_or_default();
    let time_zone = section.text("time_zone").unwrap_or_default();
    let (interval, window) = (section.duration("interval"), section.duration("window"));
    section.finish(log);
    Some(ImageUpdatePolicy { mode: mode?.into(), interval, schedule, time_zone, window })
}
