//! Resolves `extends:`, which merges a service over a base service from the same or another file.

use shoal_proto::text::suggest::nearest;

use super::{Loader, MAX_DEPTH, Scope};
use crate::merge::{merge, strip};
use crate::path;
use crate::spec::{Kind, TOP};
use crate::tree::{Key, Map, Node, Place, Value};

/// The `(file, service)` pairs being resolved, for cycle detection. The current file has an empty
/// name.
type Way = Vec<(String, String)>;

impl Loader<'_> {
    pub(super) fn extend(&mut self, document: &mut Node, scope: &Scope) {
        let Some(services) = services(document) else { return };
        let names: Vec<String> = services
            .iter()
            .filter(|(_, service)| service.get("extends").is_some())
            .map(|(key, _)| key.name.clone())
            .collect();
        for name in names {
            self.extend_one(services, &name, "", scope, &mut Way::new());
        }
    }

    /// Merges the base service into service `name` and removes its `extends` attribute.
    fn extend_one(
        &mut self,
        services: &mut Map,
        name: &str,
        file: &str,
        scope: &Scope,
        way: &mut Way,
    ) {
        let Some(Value::Map(service)) = services.get_mut(name).map(|service| &mut service.value)
        else {
            return;
        };
        let Some(extends) = service.swap_remove("extends").filter(|it| it.value != Value::Null)
        else {
            return;
        };
        let at = format!("services.{name}.extends");
        let Some(base) = extends.text_of("service").map(str::to_owned) else {
            self.log.error(extends.place, format!("{at}.service: is missing"));
            return;
        };
        way.push((file.to_owned(), name.to_owned()));
        let other = extends.text_of("file").map(str::to_owned);
        let found = match &other {
            Some(other) => self.base_of(extends.place, &at, other, &base, scope, way),
            None => self.base(services, extends.place, &at, file, &base, scope, way),
        };
        way.pop();
        let Some(mut found) = found else {
            // Suppress a follow-on error about the image, which the base service might have
            // supplied.
            if let Some(service) = services.get_mut(name).and_then(Node::as_map_mut) {
                let image = Key { place: extends.place, name: "image".to_owned() };
                let unknown = || Node::new(extends.place, Value::Wrong);
                service.entry(image).or_insert_with(unknown);
            }
            return;
        };
        strip(&mut found);
        // One line of input copies an entire service, so charge the copy twice.
        if self.log.admit(extends.place, 2 * found.weight()).is_none() {
            return;
        }
        if let Some(own) = services.get_mut(name) {
            let service = std::mem::replace(own, Node::new(extends.place, Value::Null));
            let kind = TOP.child("services").and_then(|kind| kind.child(name));
            *own = merge(kind.unwrap_or(&Kind::Any), found, service);
        }
    }

    /// Returns the base service `name` from `services`, after resolving its own `extends`.
    #[allow(clippy::too_many_arguments)] // diagnostics need the full context
    fn base(
        &mut self,
        services: &mut Map,
        place: Place,
        at: &str,
        file: &str,
        name: &str,
        scope: &Scope,
        way: &mut Way,
    ) -> Option<Node> {
        if way.iter().any(|(other, service)| other == file && service == name) {
            let names: Vec<&str> = way.iter().map(|(_, name)| name.as_str()).collect();
            let names = names.join(" -> ");
            self.log.error(place, format!("{at}: extends cycle detected: {names} -> {name}"));
            return None;
        }
        if way.len() > MAX_DEPTH {
            self.log.error(place, format!("{at}: the extends chain has more than {MAX_DEPTH} services"));
            return None;
        }
        if !services.contains_key(name) {
            let near = nearest(name, services.keys().map(|key| key.name.as_str()));
            let near = near.map(|near| format!("; did you mean {near:?}?")).unwrap_or_default();
            let file = if file.is_empty() { String::new() } else { format!(" in {file}") };
            self.log.error(place, format!("{at}: undefined service {name:?}{file}{near}"));
            return None;
        }
        self.extend_one(services, name, file, scope, way);
        services.get(name).cloned()
    }

    /// Returns a base service from another file, with relative paths resolved against that file's
    /// directory.
    fn base_of(
        &mut self,
        place: Place,
        at: &str,
        file: &str,
        name: &str,
        scope: &Scope,
        way: &mut Way,
    ) -> Option<Node> {
        let scope = Scope { folder: path::parent(file).to_owned(), ..scope.clone() };
        let key = (scope.number, file.to_owned());
        let mut document = match self.bases.remove(&key) {
            Some(document) => document,
            None => {
                let number = self.open(place, at, file)?;
                let mut whole = Node::new(place, Value::Null);
                for document in self.documents(number)? {
                    let document = self.read(document, &scope);
                    whole = merge(&TOP, whole, document);
                }
                whole
            }
        };
        let found = match services(&mut document) {
            Some(services) => self.base(services, place, at, file, name, &scope, way),
            None => {
                self.log.error(place, format!("{at}: there are no services in {file}"));
                None
            }
        };
        self.bases.insert(key, document);
        found
    }
}

fn services(document: &mut Node) -> Option<&mut Map> {
    let Value::Map(entries) = &mut document.value else { return None };
    match &mut entries.get_mut("services")?.value {
        Value::Map(services) => Some(services),
        _ => None,
    }
}
