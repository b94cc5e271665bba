//! Converts a network's `driver_opts:`.

use shoal_proto::net::bridge::{self, Outcome};
use shoal_proto::net::encrypted_option;
use shoal_proto::net::mtu::{self, MtuError};
use shoal_proto::v1::{LanSpec, NetworkSpec};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

/// Validates the driver options and records them in `spec`, or in `lan` for the options of a
/// macvlan or ipvlan network.
pub(super) fn read(
    network: &mut Section<'_>,
    lan: &mut Option<LanSpec>,
    spec: &mut NetworkSpec,
    log: &mut Log,
) {
    let at = network.key_path("driver_opts");
    let mut requested = 0;
    for (key, value) in network.pairs("driver_opts") {
        let path = format!("{at}.{}", key.name);
        let value = value.unwrap_or_default();

        if lan.as_mut().is_some_and(|lan| lan.set_option(&key.name, value)) {
            continue;
        }
        if let Some(encrypted) = encrypted_option(&key.name, value) {
            spec.encrypted = encrypted;
            continue;
        }

        match bridge::set_option(spec, &key.name, value) {
            Ok(Outcome::Applied) => continue,
            Ok(Outcome::Ignored(rule)) => {
                log.warn_at(key.location, &path, &format!("has no effect: {rule}"));
                continue;
            }
            Err(error) => {
                log.error(key.location, format!("{path}: {error}"));
                continue;
            }
            Ok(Outcome::Unknown) => {}
        }

        match mtu::from_option(&key.name, value, spec.enable_ipv6) {
            Ok(mtu) if requested != 0 && requested != mtu => {
                log.error(
                    key.location,
                    format!("{path}: another option already sets the MTU to {requested}"),
                );
            }
            Ok(mtu) => requested = mtu,
            // Docker's drivers also ignore options that they do not know.
            Err(MtuError::Unknown { .. }) => {
                log.warn_at(key.location, &path, &"has no effect: unknown driver option");
            }
            Err(error) => log.error(key.location, format!("{path}: {error}")),
        }
    }
    spec.mtu = requested;
}
