//! Converts the top-level `volumes:` section.

use std::collections::BTreeMap;

use shoal_proto::ByteSize;
use shoal_proto::spec::volume::{self, VolumeOptionError};
use shoal_proto::v1::{StackVolume, VolumeOptions};
use shoal_proto::volume::protection::{InvalidSize, mirror_size};

use crate::data_policy::DataPolicy;
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::syntax_tree::{Key, Node};

/// Returns each volume with the policy for its mounts.
pub(super) fn read<'a>(
    volumes: impl Iterator<Item = (&'a Key, &'a Node)>,
    log: &mut Log,
) -> Vec<(StackVolume, DataPolicy)> {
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
        let options = options(&mut section, log);
        let volume = StackVolume {
            key: key.name.clone(),
            name: section.text("name").unwrap_or_default(),
            external,
            options: (!external).then_some(VolumeOptions { options, labels, labels_only: false }),
            backup: None,
            mirror_bytes: section.parsed("x-shoal-mirror", log, mirror_bytes).unwrap_or(0),
        };

        // Converted after the services, on which it depends.
        section.ignore(&["x-shoal-backup"]);
        let policy = DataPolicy::read(&mut section, log);
        section.finish(log);
        (volume, policy)
    });
    read.collect()
}

/// Converts `x-shoal-mirror:`. An empty value, as from an unset variable, means no mirror.
fn mirror_bytes(text: &str) -> Result<u64, InvalidSize> {
    match text {
        "" => Ok(0),
        text => mirror_size(text.parse::<ByteSize>().map_err(|_| InvalidSize)?.0),
    }
}

/// Converts `driver_opts:`.
fn options<M: FromIterator<(String, String)>>(section: &mut Section<'_>, log: &mut Log) -> M {
    let path = section.key_path("driver_opts");
    let place = section.location_of("driver_opts").unwrap_or(section.location());
    let mut options = BTreeMap::new();
    for (key, value) in section.pairs("driver_opts") {
        let value = value.unwrap_or_default().to_owned();
        let option = BTreeMap::from([(key.name.clone(), value.clone())]);
        if let Err(error @ VolumeOptionError::Unknown { .. }) = volume::source(&option) {
            log.error(key.location, format!("{path}: {error}"));
        } else {
            options.insert(key.name.clone(), value);
        }
    }

    if let Err(error) = volume::source(&options) {
        log.error(place, format!("{path}: {error}"));
    }
    options.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_size_is_rounded_up_and_must_be_in_range() {
        assert_eq!(["20g", "0.1g", ""].map(mirror_bytes), [20 << 30, 103 << 20, 0].map(Ok));
        for text in ["20", "0", "-1", "true", "31m", "16t"] {
            assert_eq!(mirror_bytes(text), Err(InvalidSize), "{text}");
        }
    }
}
