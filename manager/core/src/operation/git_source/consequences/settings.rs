//! Finds the settings that a deploy would lose because the repository does not have them.

use std::collections::BTreeSet;

use shoal_proto::v1::{DeployStackRequest, ServiceSpec, StackSource};

use super::Review;
use crate::rules::revision::replicas;
use crate::store::{Service, Stack};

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
    pub(super) fn lost_variables(&mut self, stack: &Stack, request: &DeployStackRequest) {
        let last = self.before.stack_revisions(stack.id).next_back();
        let old = last.and_then(|last| last.source.as_ref());
        let Some((old, new)) = old.zip(request.source.as_ref()) else { return };

        let files = new.project.iter().flat_map(|project| &project.files);
        let is_separator = |byte: &u8| !byte.is_ascii_alphanumeric() && *byte != b'_';
        let mut unset: BTreeSet<_> =
            files.flat_map(|file| file.content.split(is_separator)).collect();
        for (name, _) in variables(new).filter(|(_, value)| !value.is_empty()) {
            unset.remove(name.as_bytes());
        }

        let stack = &stack.spec.name;
        for (name, value) in variables(old) {
            if !value.is_empty() && unset.contains(name.as_bytes()) {
                self.add(format!(
                    "unsets variable {name}; to keep it, run \"ctl stack source update {stack} \
                     --var {name}=VALUE\""
                ));
            }
        }
    }

    /// Checks a service that starts or stops running through its spec.
    pub(super) fn run_settings(&mut self, old: &Service, new: &Service) {
        let store = self.before;
        let name = &old.spec.name;
        let declared = store.declaration(old).and_then(|declared| declared.spec.as_ref());
        if is_idle(&old.spec) && !is_idle(&new.spec) && !declared.is_some_and(is_idle) {
            self.add(format!("starts service {name}, which was scaled to 0 or suspended by hand"));
        }

        if is_idle(&old.spec) || !is_idle(&new.spec) {
            return;
        }
        let users = store.possible_auth_users(old).into_iter().filter_map(|id| store.service(id));
        for user in users.filter(|user| user.stack != old.stack) {
            let mut used = user.routes().iter().filter_map(|route| store.auth_service(user, route));
            if used.any(|auth| auth.id == old.id) {
                self.add(format!("stops service {name}, the auth service of {}", user.spec.name));
            }
        }
    }
}
