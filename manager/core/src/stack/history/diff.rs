//! Compares two snapshots of a stack, without revealing secrets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{
    DiffAction, FieldDiff, NetworkSpec, ObjectDiff, PayloadKind, PayloadSpec, ServiceSpec,
    StackSource, StackSpec, StackVolume,
};

use super::fields::{self, Class, Field, Fields};

/// Stands for a value that must not be shown.
const HIDDEN: &str = "(hidden)";
/// Parts of the names of variables whose values are masked wherever they were interpolated.
const SENSITIVE_WORDS: [&str; 6] = ["PASS", "SECRET", "TOKEN", "KEY", "CREDENTIAL", "AUTH"];
/// Minimum length of such a value. Shorter values would match unrelated text.
const MIN_MASKED_LEN: usize = 4;
/// Maximum number of such values, each of which is searched for in every field.
const MAX_MASKED_VALUES: usize = 256;
/// Maximum number of names per action in a description.
const MAX_DESCRIBED: usize = 5;

/// An object of a snapshot.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Part<'a> {
    Service(&'a ServiceSpec),
    Network(&'a NetworkSpec),
    Volume(&'a StackVolume),
    Payload { spec: &'a PayloadSpec, version: &'a str },
}

impl Part<'_> {
    pub(super) fn fields(self) -> Fields {
        match self {
            Self::Service(spec) => fields::of_service(spec),
            Self::Network(spec) => fields::of(spec),
            Self::Volume(volume) => fields::of_volume(volume),
            Self::Payload { spec, version } => {
                let mut fields = fields::of(spec);
                fields.insert("data".to_owned(), Field::new(version, Class::Secret));
                fields
            }
        }
    }
}

/// An object that differs between two snapshots.
pub(super) struct Difference<'a> {
    pub(super) kind: &'static str,
    pub(super) name: &'a str,
    old: Option<Part<'a>>,
    new: Option<Part<'a>>,
}

impl Difference<'_> {
    fn action(&self) -> DiffAction {
        match (self.old, self.new) {
            (None, _) => DiffAction::Create,
            (_, None) => DiffAction::Remove,
            _ => DiffAction::Update,
        }
    }

    /// Returns the changed paths with their old values. The empty path stands for an object that is
    /// created or removed.
    pub(super) fn old_values(&self) -> Vec<(String, Option<String>)> {
        let (Some(old), Some(new)) = (self.old, self.new) else {
            return vec![(String::new(), self.old.map(|_| String::new()))];
        };
        let (old, new) = (old.fields(), new.fields());
        let paths = changed_paths(&old, &new).0.into_iter();
        paths.map(|path| (path.clone(), old.get(path).map(|field| field.text.clone()))).collect()
    }

    fn fields(&self, secrets: &[&str], reveal: bool) -> Vec<FieldDiff> {
        let Some(new) = self.new.map(Part::fields) else { return Vec::new() };
        let old = self.old.map(Part::fields).unwrap_or_default();

        let show = |field: &Field| match field.class {
            Class::Environment | Class::Secret => HIDDEN.to_owned(),
            Class::Plain | Class::Default | Class::Derived => mask(&field.text, secrets),
        };
        let revealed = |field: &Field| {
            let is_revealed = reveal && field.class != Class::Secret && show(field) != field.text;
            is_revealed.then(|| field.text.clone())
        };

        let (explicit, implied) = changed_paths(&old, &new);
        // Show defaults and derived values only if nothing else explains the update.
        let changed = if explicit.is_empty() && self.old.is_some() { implied } else { explicit };
        let fields = changed.into_iter().map(|path| FieldDiff {
            path: path.clone(),
            before: old.get(path).map(show),
            after: new.get(path).map(show),
            revealed_before: old.get(path).and_then(revealed),
            revealed_after: new.get(path).and_then(revealed),
        });
        fields.collect()
    }
}

/// Returns the paths that a user has changed, and the defaults and derived values that differ.
fn changed_paths<'a>(old: &'a Fields, new: &'a Fields) -> (Vec<&'a String>, Vec<&'a String>) {
    let paths: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let changed = paths.into_iter().filter(|path| {
        old.get(*path).map(|field| &field.text) != new.get(*path).map(|field| &field.text)
    });
    changed.partition(|path| match [old, new].map(|all| all.get(*path).map(|field| field.class)) {
        [Some(old), Some(new)] => old != Class::Derived || new != Class::Derived,
        [old, new] => !matches!(old.or(new), Some(Class::Default | Class::Derived)),
    })
}

/// Returns the compose keys that differ between two specs of a service. A list is named as a whole.
pub(super) fn changed_keys(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let [old, new] = [old, new].map(fields::of_service);
    let (explicit, _) = changed_paths(&old, &new);
    let keys = explicit.into_iter().filter_map(|path| path.split('[').next());
    BTreeSet::from_iter(keys).into_iter().map(str::to_owned).collect()
}

/// Replaces each occurrence of `secrets`. Replacements are not searched again, so the text cannot
/// grow exponentially.
fn mask(text: &str, secrets: &[&str]) -> String {
    let mut parts = vec![text];
    for secret in secrets.iter().filter(|secret| text.contains(**secret)) {
        parts = parts.into_iter().flat_map(|part| part.split(*secret)).collect();
    }
    parts.join(HIDDEN)
}

/// Returns the services of a stack by full name.
pub(super) fn services(stack: &StackSpec) -> BTreeMap<&str, &ServiceSpec> {
    let specs = stack.services.iter().filter_map(|service| service.spec.as_ref());
    specs.map(|spec| (spec.name.as_str(), spec)).collect()
}

/// Returns the objects that a stack owns, by kind and name.
pub(super) fn parts(stack: &StackSpec) -> BTreeMap<(&'static str, &str), Part<'_>> {
    let mut parts = BTreeMap::new();
    for (name, spec) in services(stack) {
        parts.insert(("service", name), Part::Service(spec));
    }
    for spec in
        stack.networks.iter().filter(|network| !network.external).flat_map(|network| &network.spec)
    {
        parts.insert(("network", spec.name.as_str()), Part::Network(spec));
    }
    for volume in stack.volumes.iter().filter(|volume| !volume.external || volume.backup.is_some())
    {
        parts.insert(("volume", volume.name.as_str()), Part::Volume(volume));
    }

    for payload in stack.payloads.iter().filter(|payload| !payload.external) {
        let Some(spec) = &payload.spec else { continue };
        let kind = match spec.kind() {
            PayloadKind::Secret => "secret",
            PayloadKind::Config => "config",
            _ => continue,
        };
        let part = Part::Payload { spec, version: &payload.key };
        parts.entry((kind, spec.name.as_str())).or_insert(part);
    }
    parts
}

pub(super) fn differences<'a>(old: &'a StackSpec, new: &'a StackSpec) -> Vec<Difference<'a>> {
    let (old, new) = (parts(old), parts(new));
    let keys: BTreeSet<_> = old.keys().chain(new.keys()).copied().collect();
    let pairs = keys.into_iter().map(|key| Difference {
        kind: key.0,
        name: key.1,
        old: old.get(&key).copied(),
        new: new.get(&key).copied(),
    });
    pairs.filter(|pair| pair.old != pair.new).collect()
}

/// Returns whether two snapshots have the same objects.
pub(super) fn is_empty(old: &StackSpec, new: &StackSpec) -> bool {
    parts(old) == parts(new)
}

/// Lists the changed fields of each object. `sources` provide the variables to mask, and `reveal`
/// adds the unmasked values.
pub(super) fn between(
    old: &StackSpec,
    new: &StackSpec,
    sources: [Option<&StackSource>; 2],
    reveal: bool,
) -> Vec<ObjectDiff> {
    let variables =
        sources.into_iter().filter_map(super::project).flat_map(|project| &project.variables);
    let of_files = sources.into_iter().flatten().flat_map(|source| &source.file_variables);
    let sensitive = variables.chain(of_files).filter(|(name, value)| {
        let name = name.to_ascii_uppercase();
        value.len() >= MIN_MASKED_LEN && SENSITIVE_WORDS.iter().any(|word| name.contains(word))
    });
    let mut secrets: Vec<&str> = sensitive.map(|(_, value)| value.as_str()).collect();
    // Mask the longest values first, because they may contain shorter values.
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    secrets.truncate(MAX_MASKED_VALUES);

    let objects = differences(old, new).into_iter().map(|difference| ObjectDiff {
        kind: difference.kind.to_owned(),
        name: difference.name.to_owned(),
        action: difference.action().into(),
        fields: difference.fields(&secrets, reveal),
    });
    let mut objects: Vec<ObjectDiff> = objects.collect();
    objects.iter_mut().for_each(|object| spell_restart_policy(object, sources));
    objects
}

/// Shows a service's restart policy as the old and the new source spell it. A spec has one value
/// for `always` and `unless-stopped`.
fn spell_restart_policy(object: &mut ObjectDiff, sources: [Option<&StackSource>; 2]) {
    let Some(field) = object.fields.iter_mut().find(|field| field.path == "restart") else {
        return;
    };

    for (value, source) in [&mut field.before, &mut field.after].into_iter().zip(sources) {
        let is_listed = source.is_some_and(|source| source.unless_stopped.contains(&object.name));
        if is_listed && value.as_deref() == Some("always") {
            *value = Some("unless-stopped".to_owned());
        }
    }
}

/// Names the changed services in one line, or the other objects if no service has changed.
pub(super) fn describe(old: &StackSpec, new: &StackSpec) -> String {
    summarize(old, new, ["created", "updated", "removed"]).unwrap_or_else(|| "source only".into())
}

/// Lists the differences after the `verbs` for a creation, an update and a removal, if there are any.
pub(super) fn summarize(old: &StackSpec, new: &StackSpec, verbs: [&str; 3]) -> Option<String> {
    let prefix = format!("{}_", new.name);
    let mut all = differences(old, new);
    if all.iter().any(|change| change.kind == "service") {
        all.retain(|change| change.kind == "service");
    }

    let actions = [DiffAction::Create, DiffAction::Update, DiffAction::Remove];
    let clauses = actions.into_iter().zip(verbs).filter_map(|(action, verb)| {
        let mut names =
            all.iter().filter(|change| change.action() == action).map(|change| {
                match (change.kind, change.name.strip_prefix(&prefix).unwrap_or(change.name)) {
                    ("service", name) => name.to_owned(),
                    (kind, name) => format!("{kind} {name}"),
                }
            });
        let listed = names.by_ref().take(MAX_DESCRIBED).collect::<Vec<_>>().join(", ");
        if listed.is_empty() {
            return None;
        }
        match names.count() {
            0 => Some(format!("{verb} {listed}")),
            more => Some(format!("{verb} {listed} and {more} more")),
        }
    });

    (!all.is_empty()).then(|| clauses.collect::<Vec<_>>().join("; "))
}
