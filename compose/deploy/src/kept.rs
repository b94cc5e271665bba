//! Leaves some of a project's services and configs as they are in the cluster.

use std::collections::BTreeSet;

use shoal_proto::v1::{PayloadKind, ProjectOptions, StackSpec};

/// The objects that a deploy does not change, by full name. The stored source still has them.
#[derive(Debug, Clone, Default)]
pub struct Kept {
    services: BTreeSet<String>,
    configs: BTreeSet<String>,
}

impl Kept {
    /// Returns the objects that the options of an upload list.
    pub(crate) fn of(options: &ProjectOptions) -> Self {
        Self {
            services: options.keep_services.iter().cloned().collect(),
            configs: options.keep_configs.iter().cloned().collect(),
        }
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
        for (service, config) in [("b", "b"), ("a", "b"), ("b", "a"), ("a", "a")] {
            let options = ProjectOptions {
                keep_services: vec![service.into()],
                keep_configs: vec![config.into()],
                ..Default::default()
            };
            let mut spec = stack();
            Kept::of(&options).apply(&mut spec);

            assert_eq!(spec.services.is_empty(), service == "a", "{options:?}");
            assert_eq!(spec.inactive.len(), usize::from(service == "a"), "{options:?}");
            let keep_data = Vec::from_iter(spec.payloads.iter().map(|payload| payload.keep_data));
            assert_eq!(keep_data, [config == "a", false], "{options:?}");
        }
    }
}
