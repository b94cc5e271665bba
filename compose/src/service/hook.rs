//! Converts the `post_start:` and `pre_stop:` lifecycle hooks.

use shoal_proto::v1::Hook;

use super::container::{environment, words};
use crate::diagnostic::Log;
use crate::mapping_reader::Section;

pub(super) fn read(service: &mut Section<'_>, key: &str, log: &mut Log) -> Vec<Hook> {
    let path = service.key_path(key);
    let items = service.items(key).iter();
    let read = items.filter_map(|item| {
        let mut section = Section::new(&path, item);
        let hook = Hook {
            command: words(&mut section, "command").unwrap_or_default(),
            env: environment(&mut section, log),
            user: section.text("user").unwrap_or_default(),
            working_dir: section.text("working_dir").unwrap_or_default(),
            privileged: section.flag("privileged").unwrap_or(false),
        };
        let place = section.location();
        section.finish(log);
        if hook.command.is_empty() {
            log.error(place, format!("{path}.command: is missing; expected a command to run"));
            return None;
        }
        Some(hook)
    });
    read.collect()
}
