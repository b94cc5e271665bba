//! Finds what a stack loses because the deployed project does not have it: variables, services and
//! manual changes.

use std::collections::BTreeSet;

use shoal_proto::v1::{ServiceSpec, StackSource};

use super::{Kind, Origin, Review};
use crate::deploy::is_from_same_source;
use crate::rules::revision::replicas;
use crate::stack::history::drift;
use crate::store::{Service, Stack};

pub(super) fn detect(review: &mut Review<'_>) {
    for (old, _) in review.stacks() {
        if review.wants(Kind::UnsetVariable) {
            review.lost_variables(old);
        }
        if review.wants(Kind::UndoneChange) {
            review.undone_edits(old);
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
fn variables(source: &StackSource) -> impl Iterator<Item = (&String, &String)> {
    source.project.iter().flat_map(|project| &project.variables).chain(&source.file_variables)
}

fn is_idle(spec: &ServiceSpec) -> bool {
    replicas(spec) == Some(0) || spec.schedule.as_ref().is_some_and(|schedule| schedule.suspended)
}

impl Review<'_> {
    /// Finds the variables that the stack's earlier project had, often from an untracked `.env`, and
    /// that the new files mention without a value.
    fn lost_variables(&mut self, stack: &Stack) {
        let stack = &stack.spec.name;
        let [old, new] = [self.before, self.after]
            .map(|store| store.latest_revision(stack).and_then(|last| last.source.as_ref()));
        let Some((old, new)) = old.zip(new) else { return };

        let files = new.project.iter().flat_map(|project| &project.files);
        let is_separator = |byte: &u8| !byte.is_ascii_alphanumeric() && *byte != b'_';
        let mut unset: BTreeSet<_> =
            files.flat_map(|file| file.content.split(is_separator)).collect();
        for (name, _) in variables(new).filter(|(_, value)| !value.is_empty()) {
            unset.remove(name.as_bytes());
        }

        for (name, value) in variables(old) {
            if value.is_empty() || !unset.contains(name.as_bytes()) {
                continue;
            }
            let description = match self.request.origin {
                Origin::GitSync => format!(
                    "unsets variable {name}; to keep it, run \"ctl stack source update {stack} \
                     --var {name}=VALUE\""
                ),
                _ => format!("unsets variable {name}, which had a value"),
            };
            self.add(Kind::UnsetVariable, stack, &description);
        }
    }

    fn undone_edits(&mut self, stack: &Stack) {
        let is_rollback = self.request.origin == Origin::Rollback;
        for edit in drift::undone([self.before, self.after], &stack.spec.name, is_rollback) {
            let description = format!("undoes a change: {}", edit.description);
            self.add(Kind::UndoneChange, &edit.name, &description);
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
        if old.zip(new).is_some_and(|(old, new)| !is_from_same_source(old, &new.spec, service)) {
            let name = &service.spec.name;
            let description =
                format!("removes service {name}, which came from other compose files");
            self.add(Kind::OtherProject, name, &description);
        }
    }
}
