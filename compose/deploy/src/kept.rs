//! Leaves some of a project's services and configs as they are in the cluster.

use std::collections::BTreeSet;

use shoal_proto::v1::{PayloadKind, StackSpec};
use tonic::Status;
use tonic::metadata::MetadataMap;

/// The metadata of an upload that lists its [`Kept`] objects, as `service/NAME,config/NAME`.
const KEEP_KEY: &str = "shoal-keep";

/// The objects that a deploy does not change, by full name. The stored source still has them.
#[derive(Debug, Clone, Default)]
pub struct Kept {
    services: BTreeSet<String>,
    configs: BTreeSet<String>,
}

impl Kept {
    /// Reads the objects that a call lists.
    pub(crate) fn of_call(metadata: &MetadataMap) -> Result<Self, Status> {
        let invalid = || {
            Status::invalid_argument(format!(
                "invalid {KEEP_KEY}: expected service/NAME or config/NAME, separated by commas"
            ))
        };

        let mut kept = Self::default();
        for value in metadata.get_all(KEEP_KEY) {
            let list = value.to_str().map_err(|_| invalid())?;
            for entry in list.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
                match entry.split_once('/') {
                    Some(("service", name)) => kept.services.insert(name.to_owned()),
                    Some(("config", name)) => kept.configs.insert(name.to_owned()),
                    _ => return Err(invalid()),
                };
            }
        }
        Ok(kept)
    }

    /// Makes the kept services inactive, so that the leader neither creates, changes nor removes
    /// them, and lets the kept configs retain their data.
    pub(crate) fn apply(&self, spec: &mut StackSpec) {
        spec.services.retain(|declared| match &declared.spec {
            Some(service) if self.services.contains(&service.name) => {
                spec.inactive.push(service.name.clone());
                false
            }
            _ => true,
        });

        for declared in spec.payloads.iter_mut().filter(|declared| !declared.external) {
            let config = declared.spec.as_ref().filter(|spec| spec.kind() == PayloadKind::Config);
            if config.is_some_and(|config| self.configs.contains(&config.name)) {
                declared.keep_data = true;
                declared.data = Vec::new();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{PayloadSpec, ServiceSpec, StackPayload, StackService};

    use super::*;

    fn parse(list: &str) -> Result<Kept, Status> {
        let mut metadata = MetadataMap::new();
        metadata.insert(KEEP_KEY, list.parse().unwrap());
        Kept::of_call(&metadata)
    }

    /// Returns a stack with a service, a config and a secret that are all named `a`.
    fn stack() -> StackSpec {
        let service = ServiceSpec { name: "a".into(), ..Default::default() };
        let payloads = [PayloadKind::Config, PayloadKind::Secret].map(|kind| StackPayload {
            spec: Some(PayloadSpec { name: "a".into(), kind: kind.into(), ..Default::default() }),
            ..Default::default()
        });
        StackSpec {
            services: vec![StackService { spec: Some(service), ..Default::default() }],
            payloads: payloads.into(),
            ..Default::default()
        }
    }

    #[test]
    fn only_the_listed_objects_are_kept() {
        for (list, keeps_service, keeps_config) in [
            ("", false, false),
            ("service/b,config/b", false, false),
            ("service/a", true, false),
            ("config/a", false, true),
            ("config/a, service/a", true, true),
        ] {
            let mut spec = stack();
            parse(list).unwrap().apply(&mut spec);

            assert_eq!(spec.services.is_empty(), keeps_service, "{list}");
            assert_eq!(spec.inactive.len(), usize::from(keeps_service), "{list}");
            let keep_data = Vec::from_iter(spec.payloads.iter().map(|payload| payload.keep_data));
            assert_eq!(keep_data, [keeps_config, false], "{list}");
        }
    }

    #[test]
    fn an_unknown_kind_is_refused() {
        for list in ["a", "network/a", "service/a,secret/a"] {
            assert_eq!(parse(list).unwrap_err().code(), tonic::Code::InvalidArgument, "{list}");
        }
    }
}
