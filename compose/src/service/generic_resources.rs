//! Converts `deploy.resources.reservations.generic_resources`. Each kind may appear only once.

use shoal_proto::v1::GenericReservation;

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};

const SPEC: &str = "discrete_resource_spec";

pub(super) fn read(reservations: &mut Section<'_>, log: &mut Log) -> Vec<GenericReservation> {
    let path = reservations.key_path("generic_resources");
    let mut read: Vec<GenericReservation> = Vec::new();
    for item in reservations.items("generic_resources") {
        // `{kind: gpu, value: 2}`
        let Some(mut spec) = Section::new(&path, item).subsection(SPEC) else { continue };
        let kind = spec.parsed("kind", log, |text| match text {
            "" => Err("expected a name such as gpu"),
            kind => Ok(kind.to_owned()),
        });
        let count = spec.parsed("value", log, |text| match parse_int::<u64>(text) {
            Ok(0) => Err("must be at least 1".to_owned()),
            count => count.map_err(|error| error.to_string()),
        });
        let Some((kind, count)) = kind.zip(count) else { continue };
        if read.iter().any(|other| other.kind == kind) {
            log.error(item.location, format!("{path}: duplicate kind {kind:?}"));
            continue;
        }
        read.push(GenericReservation { kind, count });
    }
    read
}
