//! Keeps a rollback from reverting variables that may be passwords: the stored variables of a Git
//! source, the secret variables of a stack from files, and the passwords in its services' environments.
//!
//! A spec does not record where a variable was interpolated. An earlier value is therefore replaced
//! only where the current spec has the current value between the same characters. That keeps
//! `postgres://postgres:postgres@db` intact, except for its password.
//!
//! A variable is left alone if it would be inserted more often than it occurs now, or if that exceeds
//! the [`Limits`]. The review then reports its reversal.

mod literals;
pub(crate) mod references;
#[cfg(test)]
mod tests;
mod texts;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use shoal_proto::text::secret::is_secret;
use shoal_proto::v1::{PayloadKind, ServiceSpec, StackSource, StackSpec};

use self::references::References;
use crate::rules::budget::{Budget, Exhausted};
use crate::secrets_configs::references_mut;
use crate::store::{Service, StackRevision, Store};

/// Minimum length of a value that is recognized in a field without a current counterpart.
const MIN_DISTINCTIVE_LEN: usize = 8;
/// Maximum number of bytes by which the kept values enlarge one rollback.
const MAX_GROWTH: usize = 1 << 20;
/// Limit on the search for the values in one rollback, in bytes of configs.
const MAX_WORK: usize = 128 << 20;
/// The work for one byte of a service spec, whose fields are visited by reflection.
const WORK_PER_SPEC_BYTE: usize = 16;
/// Maximum number of bytes of a project that are read to find the defaults of unset variables.
const MAX_DEFAULTS_WORK: usize = 16 << 20;

/// Minimum length of a value whose absence from a service counts without a known earlier value.
const MIN_TRACEABLE_LEN: usize = 4;

/// The current and the restored text of a field or a config.
type TextPair = (String, String);

/// The characters before and after a value in a text.
type Neighbors = (Option<char>, Option<char>);

/// The text of each field of a service spec, by its path.
type Fields = BTreeMap<String, String>;

/// The remaining budgets of one rollback for keeping variables.
struct Limits {
    growth: Budget,
    work: Budget,
}

impl Limits {
    fn new() -> Self {
        Self { growth: Budget::new(MAX_GROWTH), work: Budget::new(MAX_WORK) }
    }
}

/// Where the current value of a variable occurs.
#[derive(Default)]
struct Occurrences {
    neighbors: BTreeSet<Neighbors>,
    count: usize,
}

/// The origin of a variable's value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Supplier {
    /// The stack's source, from which the value is interpolated into any field.
    Source,
    /// The environment of a service.
    Environment,
}

/// A variable whose value in an earlier revision differs from the deployed value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangedVariable<'a> {
    /// The variable's name.
    pub(crate) name: &'a str,
    earlier: &'a str,
    current: &'a str,
    supplier: Supplier,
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
    /// current text of the same field, and `known` has the value's occurrences in all current fields.
    fn kept_in(
        &self,
        text: &str,
        counterpart: Option<&str>,
        known: &Occurrences,
        growth: &mut Budget,
    ) -> Result<String, Exhausted> {
        if counterpart == Some(text) {
            return Ok(text.to_owned());
        }
        let in_counterpart = self.occurrences_in(counterpart);
        let expected = match in_counterpart.count {
            0 if self.earlier.len() >= MIN_DISTINCTIVE_LEN => known,
            _ => &in_counterpart,
        };

        let mut replacements = Budget::new(expected.count);
        let mut kept = String::new();
        let mut copied = 0;
        for start in positions(text, self.earlier) {
            if expected.neighbors.contains(&neighbors(text, start, self.earlier)) {
                replacements.spend(1)?;
                growth.spend(self.current.len().saturating_sub(self.earlier.len()))?;
                kept.push_str(&text[copied..start]);
                kept.push_str(self.current);
                copied = start + self.earlier.len();
            }
        }
        kept.push_str(&text[copied..]);
        Ok(kept)
    }

    /// Returns whether the restored texts lack the current value where the current texts have it. A
    /// short value can occur by chance, so it is lost only if no restored text has it.
    fn is_lost(&self, pairs: &[TextPair]) -> bool {
        let is_boundary = |neighbor: Option<char>| !neighbor.is_some_and(char::is_alphanumeric);
        let has_value = |text: &str| {
            let mut found = self.occurrences_in([text]).neighbors.into_iter();
            found.any(|(before, after)| is_boundary(before) && is_boundary(after))
        };

        let is_dropped =
            pairs.iter().any(|(current, restored)| has_value(current) && !has_value(restored));
        let is_distinctive = self.current.len() >= MIN_DISTINCTIVE_LEN;
        is_dropped && (is_distinctive || !pairs.iter().any(|(_, restored)| has_value(restored)))
    }

    /// Finds the current value in `texts`.
    fn occurrences_in<'t>(&self, texts: impl IntoIterator<Item = &'t str>) -> Occurrences {
        let mut found = Occurrences::default();
        for text in texts {
            for start in positions(text, self.current) {
                found.neighbors.insert(neighbors(text, start, self.current));
                found.count += 1;
            }
        }
        found
    }

    /// Keeps the current value in the fields of `spec`, which is unusable after an error. `current`
    /// has the service's current fields.
    fn keep_in_fields(
        &self,
        spec: &mut ServiceSpec,
        current: Option<&Fields>,
        known: &Occurrences,
        growth: &mut Budget,
    ) -> Result<(), Exhausted> {
        let mut result = Ok(());
        texts::edit(spec, &mut |path, text| {
            // A tag that has changed in the same way as a literal value does not come from it.
            if self.supplier == Supplier::Environment && path == texts::IMAGE {
                return text.to_owned();
            }

            let counterpart = current.and_then(|fields| fields.get(path)).map(String::as_str);
            match (self.kept_in(text, counterpart, known, growth), counterpart) {
                // The earlier digest would override a kept tag.
                (Ok(kept), Some(image)) if path == texts::IMAGE && kept != text => image.to_owned(),
                (Ok(kept), _) => kept,
                (Err(exhausted), _) => {
                    result = Err(exhausted);
                    text.to_owned()
                }
            }
        });
        result
    }

    /// Returns a config's `data` with the current value, if that changes it.
    fn kept_in_config(
        &self,
        data: &[u8],
        current: &[u8],
        limits: &mut Limits,
    ) -> Result<Option<Vec<u8>>, Exhausted> {
        limits.work.spend(data.len() + current.len())?;
        let Ok(text) = std::str::from_utf8(data) else { return Ok(None) };
        let counterpart = std::str::from_utf8(current).ok();
        let kept = self.kept_in(text, counterpart, &Occurrences::default(), &mut limits.growth)?;
        Ok((kept != text).then(|| kept.into_bytes()))
    }

    /// Returns `spec` with the current value. `fields` has the current fields of each service.
    fn kept_in_stack(
        &self,
        store: &Store,
        spec: &StackSpec,
        fields: &BTreeMap<&str, Fields>,
        limits: &mut Limits,
    ) -> Result<StackSpec, Exhausted> {
        let all_texts = fields.values().flat_map(BTreeMap::values).map(String::as_str);
        let known = self.occurrences_in(all_texts);
        let mut spec = spec.clone();
        for service in spec.services.iter_mut().flat_map(|service| &mut service.spec) {
            let current = fields.get(service.name.as_str());
            self.keep_in_fields(service, current, &known, &mut limits.growth)?;
        }

        for declared in spec.payloads.iter_mut().filter(|declared| !declared.external) {
            let config = declared.spec.as_ref().filter(|spec| spec.kind() == PayloadKind::Config);
            let newest = config.and_then(|spec| store.newest_payload(spec.kind(), &spec.name));
            if let Some(newest) = newest
                && let Some(data) = self.kept_in_config(&declared.data, &newest.data, limits)?
            {
                declared.data = data;
            }
        }
        Ok(spec)
    }

    /// Returns `spec` with the current value, and with the newest version of each config that has
    /// the earlier value. The rollback of a service creates no versions.
    fn kept_in_service(
        &self,
        store: &Store,
        spec: &ServiceSpec,
        fields: &Fields,
        limits: &mut Limits,
    ) -> Result<ServiceSpec, Exhausted> {
        let mut spec = spec.clone();
        if !self.can_be_kept() {
            return Ok(spec);
        }

        let known = self.occurrences_in(fields.values().map(String::as_str));
        self.keep_in_fields(&mut spec, Some(fields), &known, &mut limits.growth)?;

        for used in references_mut(&mut spec).filter(|used| used.kind() == PayloadKind::Config) {
            let earlier = used.payload_id.parse().ok().and_then(|id| store.payload(id));
            let newest = store.newest_payload(PayloadKind::Config, &used.name);
            if let Some((earlier, newest)) = earlier.zip(newest)
                && self.kept_in_config(&earlier.data, &newest.data, limits)?.is_some()
            {
                used.payload_id = newest.id.to_string();
            }
        }
        Ok(spec)
    }

    /// Records in `source` that the variable has its current value, if the source supplies it.
    pub(crate) fn keep_in_source(&self, source: &mut StackSource) {
        if self.supplier == Supplier::Environment {
            return;
        }

        source.file_variables.remove(self.name);
        let values = match &mut source.project {
            Some(project) => &mut project.variables,
            None => &mut source.file_variables,
        };
        values.insert(self.name.to_owned(), self.current.to_owned());
    }
}

/// Returns where `value` starts in `text`, in a time that depends only on the length of `text`.
fn positions(text: &str, value: &str) -> impl Iterator<Item = usize> {
    let matches = (value.len() <= text.len()).then(|| text.match_indices(value));
    matches.into_iter().flatten().map(|(start, _)| start)
}

fn neighbors(text: &str, start: usize, value: &str) -> Neighbors {
    (text[..start].chars().next_back(), text[start + value.len()..].chars().next())
}

/// Returns the value that a deploy has used for a variable.
fn value<'a>(source: &'a StackSource, name: &str) -> Option<&'a str> {
    let given = source.project.as_ref().and_then(|project| project.variables.get(name));
    given.or_else(|| source.file_variables.get(name)).map(String::as_str)
}

/// Finds the values that variables had in an earlier deploy.
struct EarlierValues<'a> {
    source: &'a StackSource,
    mentioned: OnceCell<References<'a>>,
    work: Budget,
}

impl<'a> EarlierValues<'a> {
    fn of(source: &'a StackSource) -> Self {
        Self { source, mentioned: OnceCell::new(), work: Budget::new(MAX_DEFAULTS_WORK) }
    }

    /// Returns `None` if the deploy did not read the variable. An unset variable has the default in
    /// the files, or else is empty.
    fn get(&mut self, name: &str) -> Option<&'a str> {
        let source = self.source;
        value(source, name).or_else(|| {
            let project = source.project.as_ref()?;
            let mentioned = self.mentioned.get_or_init(|| References::of(project));
            if !mentioned.interpolated.contains(name) && !mentioned.bare.contains(name) {
                return None;
            }

            let bytes = project.files.iter().map(|file| file.content.len()).sum();
            let allowed = self.work.spend(bytes).ok();
            Some(
                allowed.and_then(|()| references::default_value(project, name)).unwrap_or_default(),
            )
        })
    }
}

/// Returns the texts of the fields that both specs have.
fn field_pairs(current: &ServiceSpec, restored: &ServiceSpec) -> Vec<TextPair> {
    let mut restored = texts::of(restored);
    let fields = texts::of(current).into_iter();
    fields.filter_map(|(path, text)| Some((text, restored.remove(&path)?))).collect()
}

/// Returns the texts of the fields and configs that `spec` shares with the current stack.
fn stack_pairs(store: &Store, spec: &StackSpec) -> Vec<TextPair> {
    let mut pairs = Vec::new();
    for restored in spec.services.iter().flat_map(|service| &service.spec) {
        if let Some(current) = store.service_by_name(&restored.name) {
            pairs.extend(field_pairs(&current.spec, restored));
        }
    }

    let text = |data: &[u8]| String::from_utf8_lossy(data).into_owned();
    for declared in spec.payloads.iter().filter(|declared| !declared.external) {
        let config = declared.spec.as_ref().filter(|spec| spec.kind() == PayloadKind::Config);
        if let Some(newest) = config.and_then(|spec| store.newest_payload(spec.kind(), &spec.name))
        {
            pairs.push((text(&newest.data), text(&declared.data)));
        }
    }
    pairs
}

/// Returns the names of the variables that a rollback must not revert unasked.
fn guarded_names<'a>(store: &'a Store, stack: &str, deployed: &'a StackSource) -> Vec<&'a String> {
    if let Some(git) = store.git_source(stack) {
        return git.secrets.variables.keys().collect();
    }

    // The other variables of files, such as an image's tag, are what a rollback is meant to revert.
    let given = deployed.project.iter().flat_map(|project| &project.variables);
    let used = given.chain(&deployed.file_variables);
    used.filter(|(name, value)| is_secret(name, value)).map(|(name, _)| name).collect()
}

/// Returns the source of the stack's latest revision. A stack without one is not guarded, because it
/// comes from a Docker client, which cannot answer a question.
fn deployed_source<'a>(store: &'a Store, stack: &str) -> Option<&'a StackSource> {
    store.latest_revision(stack)?.source.as_ref()
}

/// Returns the variables that a return to `earlier` would revert, with one entry for each name.
pub(crate) fn changed<'a>(
    store: &'a Store,
    stack: &str,
    earlier: &'a StackRevision,
) -> Vec<ChangedVariable<'a>> {
    let mut variables = changed_values(store, stack, earlier);
    variables.sort();
    variables.dedup_by_key(|variable| variable.name);
    variables
}

/// Works like [`changed`], but has an entry for each value of a name that several services set.
fn changed_values<'a>(
    store: &'a Store,
    stack: &str,
    earlier: &'a StackRevision,
) -> Vec<ChangedVariable<'a>> {
    if deployed_source(store, stack).is_none() {
        return Vec::new();
    }

    let mut variables = changed_in_source(store, stack, earlier);
    let specs = earlier.snapshot.services.iter().flat_map(|service| &service.spec);
    let pairs = specs.filter_map(|spec| Some((&*store.service_by_name(&spec.name)?.spec, spec)));
    let literal = literals::changed(pairs, variables.iter().copied());
    variables.extend(literal);
    variables
}

/// Returns the guarded variables to which `earlier` gives another value than the latest revision
/// does. A stored value that is not deployed cannot be reverted.
fn changed_in_source<'a>(
    store: &'a Store,
    stack: &str,
    earlier: &'a StackRevision,
) -> Vec<ChangedVariable<'a>> {
    let deployed = deployed_source(store, stack);
    let Some((deployed, source)) = deployed.zip(earlier.source.as_ref()) else { return Vec::new() };

    let mut earlier_values = EarlierValues::of(source);
    let changed = guarded_names(store, stack, deployed).into_iter().filter_map(|name| {
        let current = value(deployed, name)?;
        let earlier = earlier_values.get(name)?;
        let supplier = Supplier::Source;
        (earlier != current).then_some(ChangedVariable { name, earlier, current, supplier })
    });
    changed.collect()
}

/// Keeps the current values in `spec`, which restores `revision` and has its configs' data. Returns
/// the variables that are kept.
pub(crate) fn keep_in_stack<'a>(
    store: &'a Store,
    revision: &'a StackRevision,
    current: &StackSpec,
    spec: &mut StackSpec,
) -> Vec<ChangedVariable<'a>> {
    let mut variables = changed_values(store, &current.name, revision);
    variables.retain(ChangedVariable::can_be_kept);
    if variables.is_empty() {
        return Vec::new();
    }

    let services = current.services.iter().flat_map(|service| &service.spec);
    let fields: BTreeMap<&str, _> =
        services.map(|service| (service.name.as_str(), texts::of(service))).collect();

    let mut limits = Limits::new();
    let mut kept = Vec::new();
    for variable in variables {
        let both = spec.services.iter().chain(&current.services);
        let spec_bytes: usize = both.map(|service| service.encoded_len()).sum();
        if limits.work.spend(spec_bytes * WORK_PER_SPEC_BYTE + spec.encoded_len()).is_err() {
            break;
        }
        if let Ok(edited) = variable.kept_in_stack(store, spec, &fields, &mut limits)
            && !variable.is_lost(&stack_pairs(store, &edited))
        {
            *spec = edited;
            kept.push(variable);
        }
    }
    kept
}

/// Returns each earlier value that a revision of `service` may have, because it has no source.
fn changed_in_history<'a>(store: &'a Store, service: &'a Service) -> BTreeSet<ChangedVariable<'a>> {
    let stack = service.stack.and_then(|id| store.stack(id));
    let guarded = stack.filter(|stack| deployed_source(store, &stack.spec.name).is_some());
    let Some(stack) = guarded else { return BTreeSet::new() };

    let mut variables = BTreeSet::new();
    for revision in store.stack_revisions(stack.id) {
        variables.extend(changed_in_source(store, &stack.spec.name, revision));
    }

    let pairs = store.revisions(service.id).map(|revision| (&*service.spec, &*revision.spec));
    let literal = literals::changed(pairs, variables.iter().copied());
    variables.extend(literal);
    variables
}

/// Keeps the current values in `spec`, an earlier spec of `service`. Returns the variables for which
/// that makes a difference, those whose current values `spec` still lacks, and those beyond the limits.
pub(crate) fn keep_in_service<'a>(
    store: &'a Store,
    service: &'a Service,
    spec: &mut ServiceSpec,
) -> Vec<ChangedVariable<'a>> {
    let candidates = changed_in_history(store, service);
    if candidates.is_empty() {
        return Vec::new();
    }

    let fields = texts::of(&service.spec);
    let spec_bytes = service.spec.encoded_len() + spec.encoded_len();
    let mut limits = Limits::new();
    let mut affected = Vec::new();
    for variable in candidates {
        let allowed = limits.work.spend(spec_bytes * WORK_PER_SPEC_BYTE);
        match allowed.and_then(|()| variable.kept_in_service(store, spec, &fields, &mut limits)) {
            Ok(edited) => {
                let is_lost = variable.current.len() >= MIN_TRACEABLE_LEN
                    && variable.is_lost(&field_pairs(&service.spec, &edited));
                if edited != *spec || is_lost {
                    affected.push(variable);
                }
                *spec = edited;
            }
            Err(Exhausted) => affected.push(variable),
        }
    }
    affected.dedup_by_key(|variable| variable.name);
    affected
}
