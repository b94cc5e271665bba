//! Converts `ip_range:` and `aux_addresses:` of an `ipam.config` entry.

use shoal_proto::net::{dual_stack, ip_range};
use shoal_proto::v1::NetworkSpec;

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::syntax_tree::SourceLocation;

/// The unvalidated `ip_range` and `aux_addresses` values.
pub(super) struct RangeOptions {
    range: Option<(SourceLocation, String)>,
    /// Entries of `aux_addresses` as (location, name, address).
    auxiliary: Vec<(SourceLocation, String, String)>,
    path: String,
}

impl RangeOptions {
    pub(super) fn read(entry: &mut Section<'_>) -> Self {
        let range = entry.location_of("ip_range").zip(entry.text("ip_range"));
        let path = entry.path().to_owned();
        let auxiliary = entry.pairs("aux_addresses").map(|(key, address)| {
            (key.location, key.name.clone(), address.unwrap_or_default().to_owned())
        });
        Self { range, auxiliary: auxiliary.collect(), path }
    }

    /// Validates the values and stores them in `spec`, whose subnet and gateway must already be
    /// set.
    pub(super) fn apply(self, spec: &mut NetworkSpec, log: &mut Log) {
        let Self { range, auxiliary, path } = self;
        if let Some((place, text)) = range {
            let updated = NetworkSpec { ip_range: text, ..spec.clone() };
            match ip_range::range(&updated) {
                Ok(_) => *spec = updated,
                Err(error) => log.error(place, format!("{path}.ip_range: {error}")),
            }
        }
        for (place, name, address) in auxiliary {
            match ip_range::reserved(spec, &address) {
                Ok(address) => drop(spec.aux_addresses.insert(name, address.to_string())),
                Err(error) => log.error(place, format!("{path}.aux_addresses.{name}: {error}")),
            }
        }
    }

    /// Like [`Self::apply`], for the entry of the IPv6 subnet.
    pub(super) fn apply_ipv6(self, spec: &mut NetworkSpec, log: &mut Log) {
        let Self { range, auxiliary, path } = self;
        if let Some((place, text)) = range {
            let updated = NetworkSpec { ip_range6: text, ..spec.clone() };
            match dual_stack::range(&updated) {
                Ok(_) => *spec = updated,
                Err(error) => log.error(place, format!("{path}.ip_range: {error}")),
            }
        }
        for (place, name, address) in auxiliary {
            match dual_stack::host_address(spec, &address) {
                Ok(address) => drop(spec.aux_addresses6.insert(name, address.to_string())),
                Err(error) => log.error(place, format!("{path}.aux_addresses.{name}: {error}")),
            }
        }
    }
}
