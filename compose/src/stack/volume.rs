//! Converts the top-level `volumes:` section.

use std::collections::BTreeMap;

use shoal_proto::spec::volume::{self, Kind, VolumeOptionError};
use shoal_proto::v1::{StackVolume, VolumeOptions};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::syntax_tree::{Key, Node};

/// Returns each volume and whether its tasks may move to another node, which is true for
/// `x-shoal-movable`, shared storage and tmpfs.
pub(super) fn read<'a>(
    volumes: impl Iterator<Item = (&'a Key, &'a Node)>,
    log: &mut Log,
) -> Vec<(StackVolume, bool)> {
    let read = volumes.map(|(key, node)| {
        let mut section = Section::new(&format!("volumes.{}", key.name), node);
        section.parsed("driver", log, |driver| match driver {
            "local" | "default" => Ok(()),
            other => Err(format!(
                "unsupported volume driver {other:?}; use the local driver with driver_opts for \
                 nfs, cifs and other filesystems"
            )),
        });
        let external = section.flag("external").unwrap_or(false);
        let labels = section.labels("labels");
        let (options, kind) = options(&mut section, log);
        let volume = StackVolume {
            key: key.name.clone(),
            name: section.text("name").unwrap_or_default(),
            external,
            options: (!external).then_some(VolumeOptions { options, labels, labels_only: false }),
            backup: None,
        };
        // Converted after the services, on which it depends.
        section.ignore(&["x-shoal-backup"]);
        let movable = section.flag("x-shoal-movable").unwrap_or(false);
        section.finish(log);
        (volume, movable || matches!(kind, Kind::Shared | Kind::Memory))
    });
    read.collect()
}

/// Converts `driver_opts:` and returns the options with the kind of storage they select.
fn options<M: FromIterator<(String, String)>>(
    section: &mut Section<'_>,
    log: &mut Log,
) -> (M, Kind) {
    let path = section.key_path("driver_opts");
    let place = section.location_of("driver_opts").unwrap_or(section.location());
    let mut options = BTreeMap::new();
    for (key, value) in section.pairs("driver_opts") {
        let value = value.unwrap_or_default().to_owned();
        let one = BTreeMap::from([(key.name.clone(), value.clone())]);
        if let Err(error @ VolumeOptionError::Unknown { .. }) = volume::source(&one) {
            log.error(key.location, format!("{path}: {error}"));
        } else {
            options.insert(key.name.clone(), value);
        }
    }
    let kind = match volume::source(&options) {
        Ok(source) => source.kind,
        Err(error) => {
            log.error(place, format!("{path}: {error}"));
            Kind::Dir
        }
    };
    (options.into_iter().collect(), kind)
}
