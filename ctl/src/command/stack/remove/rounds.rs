//! Decides which stacks `ctl stack rm` removes at the same time.
//!
//! A stack leaves behind a network, secret, config or volume that another stack still uses. Its
//! removal therefore waits for those users that come earlier on the command line.

use std::collections::BTreeSet;

use shoal_proto::v1::StackSpec;

/// An object that a stack declares. Objects of different kinds rarely share a name, and then only
/// cause a needless wait.
struct Declared<'a> {
    name: &'a str,
    is_external: bool,
}

/// Returns how many of the first `stacks` can be removed together: at least one, unless there are
/// none. `specs` has the stacks that exist.
pub(super) fn first_size(specs: &[StackSpec], stacks: &[String]) -> usize {
    let mut used: BTreeSet<&str> = BTreeSet::new();
    for (index, stack) in stacks.iter().enumerate() {
        let Some(spec) = specs.iter().find(|spec| spec.name == *stack) else { continue };

        // A stack that Docker's CLI has deployed declares nothing, and may share anything.
        if spec.services.is_empty() {
            return index.max(1);
        }
        if declared(spec).any(|object| !object.is_external && used.contains(object.name)) {
            return index;
        }
        used.extend(declared(spec).map(|object| object.name));
    }
    stacks.len()
}

fn declared(spec: &StackSpec) -> impl Iterator<Item = Declared<'_>> {
    let networks = spec.networks.iter().filter_map(|network| {
        Some(Declared { name: &network.spec.as_ref()?.name, is_external: network.external })
    });
    let payloads = spec.payloads.iter().filter_map(|payload| {
        Some(Declared { name: &payload.spec.as_ref()?.name, is_external: payload.external })
    });
    let volumes = spec
        .volumes
        .iter()
        .map(|volume| Declared { name: &volume.name, is_external: volume.external });
    networks.chain(payloads).chain(volumes)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{NetworkSpec, StackNetwork, StackService, StackVolume};

    use super::*;

    fn stack(name: &str, network: &str, external: bool, volume: &str) -> StackSpec {
        let spec = Some(NetworkSpec { name: network.to_owned(), ..NetworkSpec::default() });
        StackSpec {
            name: name.to_owned(),
            services: vec![StackService::default()],
            networks: vec![StackNetwork { spec, external, ..StackNetwork::default() }],
            volumes: vec![StackVolume { name: volume.to_owned(), ..StackVolume::default() }],
            ..StackSpec::default()
        }
    }

    #[test]
    fn owner_of_a_shared_object_waits_for_earlier_users() {
        let specs = [
            stack("proxy", "edge", false, "certs"),
            stack("shop", "edge", true, "media"),
            stack("wiki", "edge", true, "pages"),
            stack("cdn", "cdn_default", false, "media"),
            StackSpec { name: "docker".to_owned(), ..StackSpec::default() },
        ];
        for (line, size) in [
            ("shop wiki", 2),
            ("shop wiki proxy", 2),
            ("proxy shop wiki", 3),
            ("shop cdn", 1),
            ("wiki missing cdn", 3),
            ("wiki wiki", 1),
            ("shop wiki docker", 2),
            ("docker proxy", 1),
        ] {
            let stacks: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(first_size(&specs, &stacks), size, "{line}");
        }
    }
}
