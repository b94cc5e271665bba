//! Keeps `pre_start` hooks in step with their owners (compose specification, "pre_start"). The hooks
//! run again whenever a new spec recreates the owner, but not when its tasks restart.

use shoal_proto::spec::pre_start;
use shoal_proto::v1::{ServiceSpec, StackService};

use super::manual_scale;
use super::restart_dependents::force;
use crate::clock_random::Context;
use crate::rules::revision;
use crate::store::{Changes, Service, Store};

/// Gives the hooks in `specs` their replica counts. If a service or one of its hooks changes, forces
/// an update of the others. `declared` has the order of `specs`.
pub(super) fn align_in_stack(
    store: &Store,
    declared: &[StackService],
    specs: &mut [ServiceSpec],
    context: &Context<'_>,
) {
    let hooks: Vec<usize> =
        (0..specs.len()).filter(|index| pre_start::is_hook(&specs[*index])).collect();

    for (index, declared) in declared.iter().enumerate() {
        let mut members = hooks.clone();
        members.retain(|hook| pre_start::is_hook_of(&specs[*hook], &specs[index]));
        if members.is_empty() {
            continue;
        }

        let mut owner = specs[index].clone();
        if let Some(old) = store.service_by_name(&owner.name) {
            manual_scale::keep(store, declared, old, &mut owner);
        }
        for hook in &members {
            specs[*hook].mode = Some(pre_start::mode(&specs[*hook], &owner));
        }

        members.push(index);
        let mut unchanged = members.clone();
        unchanged.retain(|member| keeps_tasks(store, &specs[*member], context));
        if unchanged.len() < members.len() {
            for member in unchanged {
                force(&mut specs[member]);
            }
        }
    }
}

/// Returns whether the service exists and `spec` does not replace its tasks.
fn keeps_tasks(store: &Store, spec: &ServiceSpec, context: &Context<'_>) -> bool {
    store.service_by_name(&spec.name).is_some_and(|old| {
        let new = revision::with_spec(store, old, spec.clone(), "", context);
        new.service.spec_version == old.spec_version
    })
}

/// Records the changes to the hooks of a service that is individually updated from `old` to `new`.
pub(super) fn follow_owner(
    store: &Store,
    old: &Service,
    new: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let is_recreated = new.spec_version != old.spec_version;
    for dependency in &new.spec.depends_on {
        let Some(hook) = store.service_by_name(&dependency.service) else { continue };
        let is_own = hook.stack == old.stack && pre_start::is_hook_of(&hook.spec, &new.spec);
        if !is_own || hook.removing {
            continue;
        }

        let mut spec = (*hook.spec).clone();
        spec.mode = Some(pre_start::mode(&spec, &new.spec));
        if is_recreated {
            pre_start::inherit(&mut spec, &new.spec);
            force(&mut spec);
        }
        if spec == *hook.spec {
            continue;
        }

        let origin = format!("updated with {}", new.spec.name);
        let mut revised = revision::with_spec(store, hook, spec, &origin, context);
        if revised.service.spec.mode != hook.spec.mode {
            revision::reopen_run(&mut revised.service, context);
        }
        revised.put(store, context, changes);
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{Dependency, DependencyCondition, StackSpec};

    use super::*;
    use crate::deploy::{deploy_stack, scale_service, update_service};
    use crate::testing::{Cluster, declared, stack_spec};

    const HOOK: &str = "app_web-pre-start-1";

    fn stack(own_attributes: &str) -> StackSpec {
        let mut spec = stack_spec("app", &["web", "web-pre-start-1"]);
        let labels = &mut declared(&mut spec, "web-pre-start-1").labels;
        labels.insert(pre_start::LABEL.to_owned(), own_attributes.to_owned());
        declared(&mut spec, "web").depends_on = vec![Dependency {
            service: HOOK.to_owned(),
            condition: DependencyCondition::Completed.into(),
            required: true,
            restart: false,
        }];
        spec
    }

    fn deploy(cluster: &mut Cluster, spec: &StackSpec) {
        let deployed = cluster.commit(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)
        });
        deployed.expect("the spec is valid");
    }

    fn service(cluster: &Cluster, name: &str) -> Service {
        Service::clone(cluster.store.service_by_name(name).expect("the service exists"))
    }

    fn set_image(spec: &mut ServiceSpec, image: &str) {
        spec.task.get_or_insert_default().container.get_or_insert_default().image = image.into();
    }

    #[test]
    fn deploy_renews_service_and_hook_together() {
        let mut cluster = Cluster::default();
        let mut spec = stack("image");
        deploy(&mut cluster, &spec);

        for (changed, version) in
            [(None, 1), (Some("web"), 2), (None, 2), (Some("web-pre-start-1"), 3), (None, 3)]
        {
            if let Some(name) = changed {
                set_image(declared(&mut spec, name), "other");
            }
            deploy(&mut cluster, &spec);

            let versions = ["app_web", HOOK].map(|name| service(&cluster, name).spec_version);
            assert_eq!(versions, [version; 2], "{changed:?}");
        }
    }

    #[test]
    fn hook_follows_update_and_scale_of_its_service() {
        let mut cluster = Cluster::default();
        deploy(&mut cluster, &stack("per_replica"));

        let web = service(&cluster, "app_web");
        let mut spec = (*web.spec).clone();
        set_image(&mut spec, "other");
        let updated = cluster.commit(|store, context, changes| {
            update_service(store, &web, 0, spec, context, changes)
        });
        updated.expect("the update is valid");
        assert_eq!(service(&cluster, HOOK).image(), "other");

        let web = service(&cluster, "app_web");
        let scaled = cluster
            .commit(|store, context, changes| scale_service(store, &web, 3, context, changes));
        scaled.expect("the count is valid");
        let hook = service(&cluster, HOOK);
        assert_eq!((revision::replicas(&hook.spec), hook.spec_version), (Some(3), 2));
    }
}
