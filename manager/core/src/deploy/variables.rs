//! Keeps a rollback from reverting the stored variables of a Git source, which are often passwords.
//!
//! A spec does not record where a variable was interpolated. An earlier value is therefore replaced
//! only where the current spec has the current value between the same characters. That keeps
//! `postgres://postgres:postgres@db` intact, except for its password.

#[cfg(test)]
mod tests;
mod texts;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{PayloadKind, ServiceSpec, StackSource, StackSpec};

use crate::secrets_configs::references_mut;
use crate::store::{Service, StackRevision, Store};

/// Minimum length of a value that is recognized in a field without a current counterpart.
const MIN_DISTINCTIVE_LEN: usize = 8;

/// The characters before and after a value in a text.
type Neighbors = (Option<char>, Option<char>);

/// A stored variable whose value in an earlier revision differs from the deployed value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangedVariable<'a> {
    /// The variable's name.
    pub(crate) name: &'a str,
    earlier: &'a str,
    current: &'a str,
}

impl ChangedVariable<'_> {
    /// Returns `${NAME}`, which tells the variable from a secret in a list of both.
    pub(crate) fn reference(&self) -> String {
        format!("${{{}}}", self.name)
    }

    /// Returns whether the values can be found in a spec.
    fn can_be_kept(&self) -> bool {
        !self.earlier.is_empty() && !self.current.is_empty()
    }

    /// Returns `text` with the current value in place of the earlier value. `counterpart` is the
    /// current text of the same field, and `known` has the value's neighbors in all current fields.
    fn kept_in(
        &self,
        text: &str,
        counterpart: Option<&str>,
        known: &BTreeSet<Neighbors>,
    ) -> String {
        let expected = match counterpart {
            Some(current) if current == text => return text.to_owned(),
            Some(current) if current.contains(self.current) => self.neighbors_in([current]),
            _ if self.earlier.len() >= MIN_DISTINCTIVE_LEN => known.clone(),
            _ => return text.to_owned(),
        };

        let mut kept = String::new();
        let mut copied = 0;
        for (start, value) in text.match_indices(self.earlier) {
            if expected.contains(&neighbors(text, start, value)) {
                kept.push_str(&text[copied..start]);
                kept.push_str(self.current);
                copied = start + value.len();
            }
        }
        kept.push_str(&text[copied..]);
        kept
    }

    /// Returns the neighbors of each occurrence of the current value.
    fn neighbors_in<'t>(&self, texts: impl IntoIterator<Item = &'t str>) -> BTreeSet<Neighbors> {
        let mut found = BTreeSet::new();
        for text in texts {
            let occurrences = text.match_indices(self.current);
            found.extend(occurrences.map(|(start, value)| neighbors(text, start, value)));
        }
        found
    }

    /// Keeps the current value in the fields of `spec`. `current` has the service's current fields.
    fn keep_in_fields(
        &self,
        spec: &mut ServiceSpec,
        current: Option<&BTreeMap<String, String>>,
        known: &BTreeSet<Neighbors>,
    ) {
        texts::edit(spec, &mut |path, text| {
            let counterpart = current.and_then(|fields| fields.get(path)).map(String::as_str);
            let kept = self.kept_in(text, counterpart, known);
            match counterpart {
                // The earlier digest would override a kept tag.
                Some(image) if path == texts::IMAGE && kept != text => image.to_owned(),
                _ => kept,
            }
        });
    }

    /// Returns a config's `data` with the current value, if that changes it.
    fn kept_in_config(&self, data: &[u8], current: &[u8]) -> Option<Vec<u8>> {
        let text = std::str::from_utf8(data).ok()?;
        let kept = self.kept_in(text, std::str::from_utf8(current).ok(), &BTreeSet::new());
        (kept != text).then(|| kept.into_bytes())
    }
}

fn neighbors(text: &str, start: usize, value: &str) -> Neighbors {
    (text[..start].chars().next_back(), text[start + value.len()..].chars().next())
}

/// Returns the value that a deploy has used for a variable.
fn value<'a>(source: &'a StackSource, name: &str) -> Option<&'a str> {
    let given = source.project.as_ref().and_then(|project| project.variables.get(name));
    given.or_else(|| source.file_variables.get(name)).map(String::as_str)
}

/// Returns the stored variables of the stack's Git source to which `earlier` gives another value
/// than the latest revision does. A stored value that is not deployed cannot be reverted.
pub(crate) fn changed<'a>(
    store: &'a Store,
    stack: &str,
    earlier: &'a StackRevision,
) -> Vec<ChangedVariable<'a>> {
    let deployed = store.latest_revision(stack).and_then(|latest| latest.source.as_ref());
    let (Some(git), Some(deployed), Some(source)) =
        (store.git_source(stack), deployed, earlier.source.as_ref())
    else {
        return Vec::new();
    };

    let changed = git.secrets.variables.keys().filter_map(|name| {
        let (earlier, current) = value(source, name).zip(value(deployed, name))?;
        (earlier != current).then_some(ChangedVariable { name, earlier, current })
    });
    changed.collect()
}

/// Gives `source`, which a rollback to `revision` stores, the variables that it keeps.
pub fn keep_source_variables(store: &Store, revision: &StackRevision, source: &mut StackSource) {
    let variables = changed(store, &revision.snapshot.name, revision);
    for variable in variables.into_iter().filter(ChangedVariable::can_be_kept) {
        source.file_variables.remove(variable.name);
        let values = match &mut source.project {
            Some(project) => &mut project.variables,
            None => &mut source.file_variables,
        };
        values.insert(variable.name.to_owned(), variable.current.to_owned());
    }
}

/// Keeps the current values in `spec`, which restores `revision` and has its configs' data. Returns
/// a note for each variable.
pub(crate) fn keep_in_stack(
    store: &Store,
    revision: &StackRevision,
    current: &StackSpec,
    spec: &mut StackSpec,
) -> Vec<String> {
    let mut variables = changed(store, &current.name, revision);
    variables.retain(ChangedVariable::can_be_kept);
    if variables.is_empty() {
        return Vec::new();
    }

    let services = current.services.iter().flat_map(|service| &service.spec);
    let fields: BTreeMap<&str, _> =
        services.map(|service| (service.name.as_str(), texts::of(service))).collect();
    for variable in &variables {
        let all_texts = fields.values().flat_map(BTreeMap::values);
        let known = variable.neighbors_in(all_texts.map(String::as_str));
        for service in spec.services.iter_mut().flat_map(|service| &mut service.spec) {
            let current = fields.get(service.name.as_str());
            variable.keep_in_fields(service, current, &known);
        }

        for declared in spec.payloads.iter_mut().filter(|declared| !declared.external) {
            let config = declared.spec.as_ref().filter(|spec| spec.kind() == PayloadKind::Config);
            let newest = config.and_then(|spec| store.newest_payload(spec.kind(), &spec.name));
            if let Some(newest) = newest
                && let Some(data) = variable.kept_in_config(&declared.data, &newest.data)
            {
                declared.data = data;
            }
        }
    }

    let note = |variable: &ChangedVariable<'_>| format!("keeping variable {}", variable.name);
    variables.iter().map(note).collect()
}

/// Keeps the current values in `spec`, an earlier spec of `service`. Returns the variables for which
/// that makes a difference.
pub(crate) fn keep_in_service<'a>(
    store: &'a Store,
    service: &Service,
    spec: &mut ServiceSpec,
) -> Vec<ChangedVariable<'a>> {
    let Some(stack) = service.stack.and_then(|id| store.stack(id)) else { return Vec::new() };
    // A service's revision has no source, so any earlier value may be in it.
    let revisions = store.stack_revisions(stack.id);
    let candidates = revisions.flat_map(|revision| changed(store, &stack.spec.name, revision));
    let candidates: BTreeSet<_> = candidates.filter(ChangedVariable::can_be_kept).collect();
    if candidates.is_empty() {
        return Vec::new();
    }

    let fields = texts::of(&service.spec);
    let mut kept = Vec::new();
    for variable in candidates {
        let original = spec.clone();
        let known = variable.neighbors_in(fields.values().map(String::as_str));
        variable.keep_in_fields(spec, Some(&fields), &known);
        keep_configs(store, variable, spec);
        if *spec != original {
            kept.push(variable);
        }
    }
    kept.dedup_by_key(|variable| variable.name);
    kept
}

/// Uses the newest version of each config that has the variable's earlier value. The rollback of a
/// service creates no versions.
fn keep_configs(store: &Store, variable: ChangedVariable<'_>, spec: &mut ServiceSpec) {
    for used in references_mut(spec).filter(|used| used.kind() == PayloadKind::Config) {
        let earlier = used.payload_id.parse().ok().and_then(|id| store.payload(id));
        let newest = store.newest_payload(PayloadKind::Config, &used.name);
        if let Some((earlier, newest)) = earlier.zip(newest)
            && variable.kept_in_config(&earlier.data, &newest.data).is_some()
        {
            used.payload_id = newest.id.to_string();
        }
    }
}
