//! Resolves `extends:`, which merges a service over a base service from the same or another file.

use shoal_proto::text::suggest::nearest;

use super::{Loader, MAX_DEPTH, Scope};
use crate::merge::{merge, strip_resets};
use crate::path;
use crate::spec::{Kind, TOP_LEVEL};
use crate::syntax_tree::{Key, Map, Node, SourceLocation, Value};

/// The `(file, service)` pairs being resolved, for cycle detection. The current file has an empty
/// name.
type ExtendsChain = Vec<(String, String)>;

impl Loader<'_> {
    pub(super) fn extend(&mut self, document: &mut Node, scope: &Scope) {
        let Some(services) = services(document) else { return };
        let names: Vec<String> = services
            .iter()
            .filter(|(_, service)| service.get("extends").is_some())
            .map(|(key, _)| key.name.clone())
            .collect();
        for name in names {
            self.extend_service(services, &name, "", scope, &mut ExtendsChain::new());
        }
    }

    /// Merges the base service into service `name` and removes its `extends` attribute.
    fn extend_service(
        &mut self,
        services: &mut Map,
        name: &str,
        file: &str,
        scope: &Scope,
        chain: &mut ExtendsChain,
    ) {
        let Some(Value::Map(service)) = services.get_mut(name).map(|service| &mut service.value)
        else {
            return;
        };
        let Some(extends) = service.swap_remove("extends").filter(|node| node.value != Value::Null)
        else {
            return;
        };
        let at = format!("services.{name}.extends");
        let Some(base) = extends.text_of("service").map(str::to_owned) else {
            self.log.error(extends.location, format!("{at}.service: is missing"));
            return;
        };

        chain.push((file.to_owned(), name.to_owned()));
        let other = extends.text_of("file").map(str::to_owned);
        let found = match &other {
            Some(other) => {
                self.resolve_base_in_file(extends.location, &at, other, &base, scope, chain)
            }
            None => self.resolve_base(services, extends.location, &at, file, &base, scope, chain),
        };
        chain.pop();
        let Some(mut base_service) = found else {
            // Suppress a follow-on error about the image, which the base service might have
            // supplied.
            if let Some(service) = services.get_mut(name).and_then(Node::as_map_mut) {
                let image = Key { location: extends.location, name: "image".to_owned() };
                let unknown = || Node::new(extends.location, Value::Invalid);
                service.entry(image).or_insert_with(unknown);
            }
            return;
        };

        strip_resets(&mut base_service);
        // One line of input copies an entire service, so charge the copy twice.
        if self.log.charge(extends.location, 2 * base_service.weight()).is_none() {
            return;
        }
        if let Some(own) = services.get_mut(name) {
            let service = std::mem::replace(own, Node::new(extends.location, Value::Null));
            let kind = TOP_LEVEL.child("services").and_then(|kind| kind.child(name));
            *own = merge(kind.unwrap_or(&Kind::Any), base_service, service);
        }
    }

    /// Returns the base service `name` from `services`, after resolving its own `extends`.
    #[allow(clippy::too_many_arguments)] // diagnostics need the full context
    fn resolve_base(
        &mut self,
        services: &mut Map,
        location: SourceLocation,
        at: &str,
        file: &str,
        name: &str,
        scope: &Scope,
        chain: &mut ExtendsChain,
    ) -> Option<Node> {
        if chain.iter().any(|(other, service)| other == file && service == name) {
            let names: Vec<&str> = chain.iter().map(|(_, name)| name.as_str()).collect();
            let names = names.join(" -> ");
            self.log.error(location, format!("{at}: extends cycle detected: {names} -> {name}"));
            return None;
        }
        if chain.len() > MAX_DEPTH {
            self.log.error(
                location,
                format!("{at}: the extends chain has more than {MAX_DEPTH} services"),
            );
            return None;
        }

        if !services.contains_key(name) {
            // Search for a suggestion only if the error will be shown.
            if self.log.is_full() {
                return None;
            }
            let near = nearest(name, services.keys().map(|key| key.name.as_str()));
            let near = near.map(|near| format!("; did you mean {near:?}?")).unwrap_or_default();
            let file = if file.is_empty() { String::new() } else { format!(" in {file}") };
            self.log.error(location, format!("{at}: undefined service {name:?}{file}{near}"));
            return None;
        }

        self.extend_service(services, name, file, scope, chain);
        services.get(name).cloned()
    }

    /// Returns a base service from another file, with relative paths resolved against that file's
    /// directory.
    fn resolve_base_in_file(
        &mut self,
        location: SourceLocation,
        at: &str,
        file: &str,
        name: &str,
        scope: &Scope,
        chain: &mut ExtendsChain,
    ) -> Option<Node> {
        let scope = Scope { dir: path::parent(file).to_owned(), ..scope.clone() };
        let key = (scope.env_index, file.to_owned());
        // The cached document is taken out while it is modified, and put back below.
        let mut document = match self.bases.remove(&key) {
            Some(document) => document,
            None => {
                let number = self.open(location, at, file)?;
                let mut merged = Node::new(location, Value::Null);
                for document in self.documents(number)? {
                    let document = self.read(document, &scope);
                    merged = merge(&TOP_LEVEL, merged, document);
                }
                merged
            }
        };

        let found = match services(&mut document) {
            Some(services) => self.resolve_base(services, location, at, file, name, &scope, chain),
            None => {
                self.log.error(location, format!("{at}: there are no services in {file}"));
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
