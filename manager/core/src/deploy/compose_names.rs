//! Keeps the container names `STACK-SERVICE-SLOT` unique across stacks. A container with another
//! stack's name would receive that stack's `exec` and `cp`.

use std::collections::BTreeMap;

use shoal_proto::StackId;
use shoal_proto::lookup::compose_name;
use shoal_proto::v1::ServiceSpec;

use super::DeployError;
use crate::store::{Service, Store, container_name};

/// The names that the services outside a stack use. Each key is the name for slot 1.
#[derive(Default)]
pub(super) struct ComposeNames<'a> {
    derived: BTreeMap<String, &'a str>,
    explicit: BTreeMap<String, &'a str>,
}

/// Replaces the number at the end of a `container_name`, if it has one, with 1.
fn in_first_slot(name: &str) -> Option<String> {
    let (prefix, slot) = name.rsplit_once('-')?;
    slot.parse::<u64>().is_ok().then(|| format!("{prefix}-1"))
}

impl<'a> ComposeNames<'a> {
    pub(super) fn outside(store: &'a Store, stack: StackId) -> Self {
        let mut names = Self::default();
        for service in store.services().filter(|service| service.stack != Some(stack)) {
            let owner = service.spec.name.as_str();
            let explicit = service.container_name().and_then(|name| in_first_slot(name));
            names.explicit.extend(explicit.map(|name| (name, owner)));
            names
                .derived
                .extend(compose_name(owner, &service.short_name, 1).map(|name| (name, owner)));
        }
        names
    }

    /// Checks the names that `spec` adds to those of `old`. Release 0.1 allowed collisions, and
    /// their stacks must remain deployable.
    pub(super) fn check(
        &self,
        spec: &ServiceSpec,
        short: &str,
        old: Option<&Service>,
    ) -> Result<(), DeployError> {
        let service = spec.name.clone();
        if old.is_none()
            && let Some(name) = compose_name(&service, short, 1)
            && let Some(&owner) = self.derived.get(&name).or(self.explicit.get(&name))
        {
            return Err(DeployError::ComposeName { service, name, owner: owner.to_owned() });
        }

        if let Some(name) = container_name(spec)
            && old.and_then(Service::container_name) != Some(name)
            && let Some(&owner) = in_first_slot(name).and_then(|key| self.derived.get(&key))
        {
            let (name, owner) = (name.clone(), owner.to_owned());
            return Err(DeployError::ContainerName { service, name, owner });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::deploy_stack;
    use crate::testing::{Cluster, declared, stack_spec};

    #[test]
    fn colliding_names_are_refused_in_both_orders() {
        let owner = stack_spec("shop-prod", &["db"]);
        let mut named = stack_spec("shop", &["web"]);
        let task = declared(&mut named, "web").task.get_or_insert_default();
        task.container.get_or_insert_default().name = "shop-prod-db-2".to_owned();
        for other in [named, stack_spec("shop", &["prod-db"])] {
            for (first, second) in [(&owner, &other), (&other, &owner)] {
                let mut cluster = Cluster::default();
                cluster
                    .commit(|store, context, changes| {
                        deploy_stack(store, first.clone(), true, context, changes)
                    })
                    .unwrap();
                let (refused, _) = cluster.propose(|store, context, changes| {
                    deploy_stack(store, second.clone(), true, context, changes)
                });
                let message = refused.unwrap_err().to_string();
                assert!(message.contains("shop-prod-db-"), "{message}");
            }
        }
    }
}
