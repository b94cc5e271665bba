//! Converts the extensions that describe the data in a volume or bind mount.

use shoal_proto::v1::{Mount, VolumeReplicas};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

const SHARED: &str = "x-shoal-shared";
const DISPOSABLE: &str = "x-shoal-disposable";
const REPLICAS: &str = "x-shoal-replicas";

/// How data constrains the placement of the tasks that mount it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DataPolicy {
    shared_storage: bool,
    disposable: bool,
    replicas: VolumeReplicas,
}

impl DataPolicy {
    /// The extension keys, which are mutually exclusive.
    pub(crate) const KEYS: [&str; 3] = [SHARED, DISPOSABLE, REPLICAS];

    pub(crate) fn read(section: &mut Section<'_>, log: &mut Log) -> Self {
        let shared_storage = section.flag(SHARED).unwrap_or(false);
        let disposable = section.flag(DISPOSABLE).unwrap_or(false);
        let replicas = match section.text(REPLICAS).as_deref() {
            Some("shared") => VolumeReplicas::Shared,
            Some("separate") => VolumeReplicas::Separate,
            _ => VolumeReplicas::Unspecified,
        };
        let are_set = [shared_storage, disposable, replicas != VolumeReplicas::Unspecified];
        let mut set = Self::KEYS.into_iter().zip(are_set).filter(|(_, is_set)| *is_set);
        if let (Some((first, _)), Some((second, _))) = (set.next(), set.next()) {
            let rule = format!("{first} cannot be combined with {second}; remove one of them");
            log.error(section.location(), format!("{}: {rule}", section.path()));
        }
        Self { shared_storage, disposable, replicas }
    }

    pub(crate) fn apply(self, mount: &mut Mount) {
        mount.shared_storage = self.shared_storage;
        mount.disposable = self.disposable;
        mount.set_replicas(self.replicas);
    }
}
