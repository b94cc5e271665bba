//! Finds what a stack loses because the deployed project does not have it: variables, services and
//! manual changes.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_proto::text::secret::is_secret;
use shoal_proto::v1::{ServiceSpec, StackSource};

use super::{Kind, Review};
use crate::deploy::variables::references::References;
use crate::deploy::{GIT_SOURCE_PREFIX, git_source_id, is_from_same_source};
use crate::rules::origin::Origin;
use crate::rules::revision::replicas;
use crate::stack::history::drift;
use crate::store::{Service, Stack, Store};

pub(super) fn detect(review: &mut Review<'_>) {
    for (old, new) in review.stacks() {
        // Until a migrated stack is opened, its project is only being tried.
        let is_open = new.cutover.is_none();
        if is_open && review.wants(Kind::UnsetVariable) {
            review.lost_variables(old);
        }
        if is_open && review.wants(Kind::OtherProject) {
            review.replaced_project(old, new);
        }
        if review.wants(Kind::UndoneChange) {
            review.undone_edits(old);
        }
    }

    if review.request.origin == Origin::Edit {
        for (old, new) in review.services() {
            review.edit_under_git(old, new);
        }
    }

    // Unlike a user's deploy, a sync prunes by default, and nobody sees which services it starts.
    if review.request.origin == Origin::GitSync {
        for (old, new) in review.services() {
            match new {
                Some(new) => review.started_service(old, new),
                None => review.pruned_service(old),
            }
        }
    }
}

/// Returns the variables that a deploy has used, with their values.
fn variables(source: &StackSource) -> BTreeMap<&str, &str> {
    let overrides = source.project.iter().flat_map(|project| &project.variables);
    let all = source.file_variables.iter().chain(overrides);
    all.map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// Returns the names of the environment variables that have a value in a service of `stack`.
fn environment<'a>(store: &'a Store, stack: &Stack) -> BTreeSet<&'a str> {
    store
        .stack_services(stack.id)
        .flat_map(|service| &service.spec.task().container().env)
        .filter_map(|entry| Some(entry.split_once('=')?.0))
        .collect()
}

/// Returns the host and path of each route of `service`.
fn addresses(service: &Service) -> impl Iterator<Item = String> {
    let routes = service.routes().iter();
    routes.map(|route| format!("{}{}", route.host, route.path.trim_end_matches('/')))
}

fn declared_names(stack: &Stack) -> BTreeSet<&String> {
    let specs = stack.spec.services.iter().flat_map(|declared| &declared.spec);
    specs.map(|spec| &spec.name).chain(&stack.spec.inactive).collect()
}

/// Returns the ID of a stack's compose files, without the profiles that follow it.
fn files_id(stack: &Stack) -> &str {
    stack.spec.source.split('#').next().unwrap_or_default()
}

/// Returns the part of a files ID that identifies the project: the origin of a repository, or else
/// the host and the directory of the first file. Only paths outside a repository are absolute.
fn project_id(files_id: &str) -> (&str, Option<&Path>) {
    let mut parts = files_id.split(':');
    let origin = parts.next().unwrap_or_default();
    let first_file = parts.next().map(Path::new).filter(|file| file.is_absolute());
    (origin, first_file.and_then(Path::parent))
}

/// Describes where the compose files of `stack` come from.
fn describe_files(store: &Store, stack: &Stack) -> String {
    let name = &stack.spec.name;
    let id = files_id(stack);
    let source = store.latest_revision(name).and_then(|revision| revision.source.as_ref());
    match store.git_source(name) {
        _ if source.is_some_and(|source| source.uploaded) => "the dashboard".to_owned(),
        Some(git) if git_source_id(&git.spec) == id => git.spec.url.clone(),
        // The ID is a hash, and contains no path.
        _ if id.starts_with(GIT_SOURCE_PREFIX) && !id.contains(':') => {
            "an earlier Git source".to_owned()
        }
        _ => id.to_owned(),
    }
}

fn is_idle(spec: &ServiceSpec) -> bool {
    replicas(spec) == Some(0) || spec.schedule.as_ref().is_some_and(|schedule| schedule.suspended)
}

/// Returns the variables that had a value in the first store, and are empty or unset in the second.
/// An optional variable counts only if it held a secret.
fn unset_variables<'a>(stores: [&'a Store; 2], stack: &Stack) -> Vec<&'a str> {
    let [old, new] = stores.map(|store| store.latest_revision(&stack.spec.name)?.source.as_ref());
    let Some((old, new)) = old.zip(new) else { return Vec::new() };
    let Some(project) = &new.project else { return Vec::new() };

    let current = variables(new);
    let mut lost = variables(old);
    lost.retain(|name, value| {
        !value.is_empty() && current.get(name).is_none_or(|value| value.is_empty())
    });
    if lost.is_empty() {
        return Vec::new();
    }

    let references = References::of(project);
    let [old_environment, new_environment] = stores.map(|store| environment(store, stack));
    let is_read = |name: &&str| {
        let leaves_environment = old_environment.contains(name) && !new_environment.contains(name);
        let may_be_build_argument = !new.builds.is_empty() && !new_environment.contains(name);
        let is_passed_through =
            references.bare.contains(name) && (leaves_environment || may_be_build_argument);
        references.interpolated.contains(name) || is_passed_through || current.contains_key(name)
    };
    lost.retain(|name, value| references.required.contains(name) || is_secret(name, value));
    lost.into_keys().filter(is_read).collect()
}

impl Review<'_> {
    /// Finds the variables that the stack's earlier project had, often from an untracked `.env`, and
    /// that the new files read without a value.
    fn lost_variables(&mut self, stack: &Stack) {
        for name in unset_variables([self.before, self.after], stack) {
            let stack = &stack.spec.name;
            let description = match self.request.origin {
                Origin::GitSync => format!(
                    "unsets variable {name}; to keep it, store it with the Git source (\"ctl \
                     stack source update {stack} --var {name}=VALUE\")"
                ),
                _ => format!("unsets variable {name}, which had a value"),
            };
            self.add(Kind::UnsetVariable, stack, &description);
        }
    }

    /// Finds the services and routes that a deploy from another project abandons. A service that
    /// is removed instead has the consent of `--prune`.
    fn replaced_project(&mut self, old: &Stack, new: &Stack) {
        let [old_id, new_id] = [old, new].map(files_id);
        if old_id.is_empty() || new_id.is_empty() || project_id(old_id) == project_id(new_id) {
            return;
        }

        let Review { before, after, .. } = *self;
        let [was_declared, is_declared] = [old, new].map(declared_names);
        let served: BTreeSet<String> =
            after.stack_services(new.id).flat_map(|service| addresses(service)).collect();

        let mut effects = Vec::new();
        for service in after.stack_services(new.id).filter(|service| !service.removing) {
            let Some(earlier) = before.service(service.id) else { continue };
            let name = &service.spec.name;
            if was_declared.contains(name) && !is_declared.contains(name) {
                effects.push(format!("orphans service {name}"));
            }
            let dropped = addresses(earlier).filter(|address| !served.contains(address));
            effects.extend(dropped.map(|address| format!("drops the route {address}")));
        }

        if !effects.is_empty() {
            let name = &old.spec.name;
            let description = format!(
                "replaces the files of stack {name} from {} with those from {}, which {}; to run \
                 both projects, use another stack name",
                describe_files(before, old),
                describe_files(after, new),
                effects.join(" and ")
            );
            self.add(Kind::OtherProject, name, &description);
        }
    }

    fn undone_edits(&mut self, stack: &Stack) {
        let is_rollback = self.request.origin == Origin::Rollback;
        for edit in drift::undone([self.before, self.after], &stack.spec.name, is_rollback) {
            let description = format!("undoes a change: {}", edit.description);
            let replaces_files = edit.uploaded && self.request.origin == Origin::Deploy;
            if !replaces_files {
                self.add(Kind::UndoneChange, &edit.name, &description);
                continue;
            }

            let name = &stack.spec.name;
            let remedy = format!("to keep it, copy it from \"ctl stack export {name} DIR\"");
            self.add(Kind::DashboardEdit, &edit.name, &format!("{description} ({remedy})"));
        }
    }

    /// Warns about a manual change of a service that the stack's Git source would undo.
    fn edit_under_git(&mut self, old: &Service, new: Option<&Service>) {
        let Review { before, after, .. } = *self;
        let Some(stack) = old.stack.and_then(|id| after.stack(id)) else { return };
        let name = &stack.spec.name;
        let is_synced = after.git_source(name).is_some_and(|source| !source.is_suspended());
        if !is_synced || stack.removing || new.is_some_and(|new| new.spec == old.spec) {
            return;
        }

        let service = &old.spec.name;
        if drift::diverges([before, after], stack, service) {
            self.suspected.insert(format!(
                "makes service {service} differ from Git; the next sync that deploys stack {name} \
                 asks for approval to undo it, so commit the change to keep it"
            ));
        }
    }

    /// Checks a service that starts running through its spec.
    fn started_service(&mut self, old: &Service, new: &Service) {
        let declared = self.before.declaration(old).and_then(|declared| declared.spec.as_ref());
        if is_idle(&old.spec) && !is_idle(&new.spec) && !declared.is_some_and(is_idle) {
            let name = &old.spec.name;
            let description =
                format!("starts service {name}, which was scaled to 0 or suspended by hand");
            self.add(Kind::UndoneChange, name, &description);
        }
    }

    fn pruned_service(&mut self, service: &Service) {
        let [old, new] =
            [self.before, self.after].map(|store| service.stack.and_then(|id| store.stack(id)));
        if let Some((old, new)) = old.zip(new)
            && !is_from_same_source(old, &new.spec, service)
        {
            let name = &service.spec.name;
            let files = describe_files(self.after, new);
            let description =
                format!("removes service {name}, which came from other compose files than {files}");
            self.add(Kind::OtherProject, name, &description);
        }
    }
}
