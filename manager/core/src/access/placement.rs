//! Keeps a deployer's code on the nodes that its `constraint=` grants select.
//!
//! The constraints are not part of a spec, which the deployer chooses. A service records those of
//! every deployer who writes it, and the control loops apply them to the tasks of all revisions. Only
//! an admin's change of the grants [removes](follow_grants) them.

use std::sync::Arc;

use shoal_proto::api::git_source;
use shoal_proto::api::grant::{CONSTRAINT_PREFIX, imposed_constraints};
use shoal_proto::v1::{Access, NodeAvailability, UserRole, VolumeOperationKind, VolumeState};

use super::source_access::changed_access;
use super::{Denied, Policy};
use crate::clock_random::Context;
use crate::rules::placement::PlacementRules;
use crate::store::{Change, Changes, GitSource, Node, Object, Service, Stack, Store, Volume};

impl Policy<'_> {
    /// Returns the constraints that are imposed on the user. A source's sync may have begun before
    /// the source received one.
    fn constraints(&self) -> Vec<String> {
        let stack = self.user.strip_prefix(git_source::USER_PREFIX);
        let source = stack.and_then(|stack| self.store.git_source(stack));
        let of_source = source.map(|source| source.imposed_constraints()).unwrap_or_default();
        union(&imposed_constraints(&self.access.grants), &of_source)
    }

    /// Adds the user's constraints to those that `service` already has.
    pub(super) fn impose_on_service(&self, service: &mut Arc<Service>) {
        let stored = self.store.service(service.id).map(|old| old.imposed_constraints.clone());
        // A rollback or a restore may have given constraints to a service that it creates.
        let kept = stored.unwrap_or_else(|| service.imposed_constraints.clone());
        let all = union(&kept, &self.constraints());
        if all != service.imposed_constraints {
            Arc::make_mut(service).imposed_constraints = all;
        }
    }

    /// Adds the user's constraints to a source that the user creates or reconfigures. Otherwise, the
    /// source would deploy the user's repository without them.
    pub(super) fn impose_on_source(&self, source: &mut Arc<GitSource>) {
        let old = self.store.git_source_by_id(source.id);
        if old.is_some_and(|old| old.spec == source.spec && old.secrets == source.secrets) {
            return;
        }

        let grants = union(&source.status.grants, &as_grants(&self.constraints()));
        Arc::make_mut(source).status.grants = grants;
    }

    /// Checks that `service` has the user's constraints, so that the user may run code in its tasks.
    pub(super) fn require_imposed(&self, service: &Service) -> Result<(), Denied> {
        let mut constraints = self.constraints().into_iter();
        let Some(constraint) = constraints.find(|own| !service.imposed_constraints.contains(own))
        else {
            return Ok(());
        };

        let name = &service.spec.name;
        Err(Denied::Placement {
            subject: format!("running code in service {name}, which an admin has placed,"),
            constraint,
            remedy: format!(
                "to apply the constraint to it, restart the service (\"ctl service restart \
                 {name}\")"
            ),
        })
    }

    /// Checks that the user may run code on `node`. `action` and `remedy` are parts of the error.
    ///
    /// # Errors
    /// Fails if the node violates one of the user's constraints.
    pub fn check_node(&self, node: &Node, action: &str, remedy: &str) -> Result<(), Denied> {
        let rules = PlacementRules::from_imposed(&self.constraints());
        let Some(constraint) = rules.imposed_violation(node) else { return Ok(()) };
        Err(Denied::Placement {
            subject: format!("{action} on node {}", node.spec.name),
            constraint: constraint.to_owned(),
            remedy: remedy.to_owned(),
        })
    }

    /// Checks the node on which a new restore of `volume` runs a command that loads a dump.
    pub(super) fn check_loader_node(&self, volume: &Volume) -> Result<(), Denied> {
        let Some(operation) = volume.running_operation() else { return Ok(()) };
        let old = self.store.volume(volume.id).and_then(|old| old.running_operation());
        let is_new_restore = operation.kind() == VolumeOperationKind::Restore
            && old.is_none_or(|old| old.id != operation.id);
        let policy = operation.job(&volume.name).and_then(|job| job.policy.as_ref());
        let loads_dump = policy.is_some_and(|policy| policy.load.is_some());

        let node = operation.target_node_id.parse().ok().and_then(|id| self.store.node(id));
        match node.filter(|_| is_new_restore && loads_dump) {
            Some(node) => self.check_node(node, "loading a dump", "restore it on another node"),
            None => Ok(()),
        }
    }

    /// Returns the node that builds and stores the user's images in place of `local`, if `local`
    /// violates the user's constraints. The choice is stable, so that later calls find the images.
    #[must_use]
    pub fn substitute_builder(&self, local: &Node) -> Option<&Node> {
        let rules = PlacementRules::from_imposed(&self.constraints());
        rules.imposed_violation(local)?;

        let nodes = self.store.nodes().map(|node| &**node);
        let suitable =
            nodes.filter(|node| node.is_connected() && rules.imposed_violation(node).is_none());
        suitable.min_by_key(|node| {
            let is_inactive = node.spec.availability() != NodeAvailability::Active;
            (is_inactive, node.description.platform != local.description.platform, node.id)
        })
    }
}

/// Checks that `service` keeps a node with its data, if its imposed or its own constraints change.
pub(super) fn check_new_constraints(store: &Store, service: &Service) -> Result<(), Denied> {
    let imposed = &service.imposed_constraints;
    let is_no_stricter = store.service(service.id).is_some_and(|old| {
        imposed.iter().all(|constraint| old.imposed_constraints.contains(constraint))
            && old.spec.task().placement().constraints
                == service.spec.task().placement().constraints
    });
    if imposed.is_empty() || is_no_stricter || service.removing || service.is_stopped() {
        return Ok(());
    }

    let name = &service.spec.name;
    let rules = PlacementRules::ignoring_image(service, service.spec.task());
    let is_movable_data = |volume: &&Arc<Volume>| {
        !volume.per_node && !volume.storage.shared && volume.state != VolumeState::Removed
    };
    for volume in store.service_volumes(name).filter(is_movable_data) {
        let Some(node) = volume.node.and_then(|id| store.node(id)) else { continue };
        if let Some(constraint) = rules.imposed_violation(node) {
            return Err(Denied::Placement {
                subject: format!("service {name}, which has {volume} on node {},", node.spec.name),
                constraint: constraint.to_owned(),
                remedy: "an admin must first move the volume (\"ctl volume move\")".to_owned(),
            });
        }
    }

    if store.nodes().any(|node| rules.violation(node).is_none()) {
        return Ok(());
    }
    // A service that suits no node anyway waits for one, as it does for other users.
    let own = PlacementRules::from_spec(service.spec.task());
    let mut candidates = store.nodes().filter(|node| own.violation(node).is_none());
    match candidates.find_map(|node| rules.imposed_violation(node)) {
        Some(constraint) => Err(Denied::Placement {
            subject: format!("service {name}, on every node that suits it,"),
            constraint: constraint.to_owned(),
            remedy: "change the service's placement, or add a node that meets both".to_owned(),
        }),
        None => Ok(()),
    }
}

/// A deployer or source whose constraints change.
struct Holder {
    /// The name in events, such as `token:ci`.
    name: String,
    old_constraints: Vec<String>,
    access: Access,
    is_source: bool,
}

/// Applies an admin's change of constraints to the services of the deployer or source: those that
/// have its old constraints, and all in the stacks that it has deployed. A revoked token and a
/// removed source leave their constraints behind, as they do their code.
///
/// # Errors
/// Fails if a service would lose its last node or be separated from its data.
pub fn follow_grants(
    store: &Store,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Denied> {
    update_sources(store, &changed_holders(store, changes), context, changes);

    let holders = changed_holders(store, changes);
    for stack in store.stacks().filter(|_| !holders.is_empty()) {
        for service in store.stack_services(stack.id) {
            let constraints = updated_constraints(store, stack, service, &holders);
            if constraints == service.imposed_constraints {
                continue;
            }

            if changes.service_mut(&service.spec.name).is_none() {
                changes.update(context, Service::clone(service));
            }
            if let Some(new) = changes.service_mut(&service.spec.name) {
                new.imposed_constraints = constraints;
                check_new_constraints(store, new)?;
            }
        }
    }
    Ok(())
}

/// Gives the new constraints of deployers to the sources that they have created or edited.
fn update_sources(store: &Store, holders: &[Holder], context: &Context<'_>, changes: &mut Changes) {
    for source in store.git_sources().filter(|_| !holders.is_empty()) {
        let status = &source.status;
        let mut grants = status.grants.clone();
        for holder in holders.iter().filter(|holder| !holder.is_source) {
            let has_edited =
                status.configured_by == holder.name || status.edited_by.contains(&holder.name);
            if has_edited && Policy::new(store, &holder.access).manages(&status.stack) {
                let lifted = as_grants(&holder.old_constraints);
                grants.retain(|grant| !lifted.contains(grant));
                grants = union(&grants, &as_grants(&imposed_constraints(&holder.access.grants)));
            }
        }

        if grants != status.grants {
            let mut new = GitSource::clone(source);
            new.status.grants = grants;
            changes.update(context, new);
        }
    }
}

fn changed_holders(store: &Store, changes: &Changes) -> Vec<Holder> {
    let mut holders = Vec::new();
    for (old, access) in changed_access(store, changes) {
        let old_constraints = imposed_constraints(&old.access.grants);
        holders.push(Holder { name: old.author_name(), old_constraints, access, is_source: false });
    }
    for change in changes.as_slice() {
        let Change::Put { object: Object::GitSource(new), .. } = change else { continue };
        let old = store.git_source_by_id(new.id).map(|old| old.imposed_constraints());
        holders.push(Holder {
            name: new.user(),
            old_constraints: old.unwrap_or_default(),
            access: new.access(),
            is_source: true,
        });
    }

    holders.retain(|holder| {
        holder.access.role() == UserRole::Deployer
            && holder.old_constraints != imposed_constraints(&holder.access.grants)
    });
    holders
}

/// Returns the constraints of `service` after the changes of `holders`.
fn updated_constraints(
    store: &Store,
    stack: &Stack,
    service: &Service,
    holders: &[Holder],
) -> Vec<String> {
    let stack_name = &stack.spec.name;
    let (mut lifted, mut added) = (Vec::new(), Vec::new());
    for holder in holders {
        let has_deployed = store.stack_revisions(stack.id).any(|revision| {
            revision.author.as_ref().is_some_and(|author| author.user == holder.name)
        });
        let has_old =
            holder.old_constraints.iter().any(|old| service.imposed_constraints.contains(old));
        let is_affected = holder.is_source || has_deployed || has_old;
        if is_affected && Policy::new(store, &holder.access).manages(stack_name) {
            lifted.extend_from_slice(&holder.old_constraints);
            added.extend(imposed_constraints(&holder.access.grants));
        }
    }

    let mut kept = service.imposed_constraints.clone();
    kept.retain(|constraint| {
        !lifted.contains(constraint) || binds_others(store, stack_name, constraint, holders)
    });
    union(&kept, &added)
}

/// Returns whether a deployer or the source of `stack`, other than `holders`, has `constraint`.
fn binds_others(store: &Store, stack: &str, constraint: &str, holders: &[Holder]) -> bool {
    let tokens = store.tokens().map(|token| (token.author_name(), token.access.clone()));
    let source = store.git_source(stack).map(|source| (source.user(), source.access()));
    let grant = format!("{CONSTRAINT_PREFIX}{constraint}");
    tokens.chain(source).any(|(name, access)| {
        access.grants.contains(&grant)
            && Policy::new(store, &access).manages(stack)
            && holders.iter().all(|holder| holder.name != name)
    })
}

fn as_grants(constraints: &[String]) -> Vec<String> {
    constraints.iter().map(|constraint| format!("{CONSTRAINT_PREFIX}{constraint}")).collect()
}

fn union(first: &[String], second: &[String]) -> Vec<String> {
    let mut all = [first, second].concat();
    all.sort();
    all.dedup();
    all
}
