//! Normalizes top-level networks, volumes, secrets and configs.

use crate::normalize::Reader;
use crate::syntax_tree::{Key, Node, Value};

/// Rewrites the legacy `external: {name: NAME}` to `external: true` and `name: NAME`.
pub(crate) fn external(reader: &mut Reader<'_>, node: &mut Node) {
    let Value::Map(entries) = &mut node.value else { return };
    let Some(external) = entries.get_mut("external") else { return };
    let location = external.location;
    let Value::Map(old) = &mut external.value else { return };
    let name = old.swap_remove("name");
    for key in old.keys().filter(|key| !key.name.starts_with("x-")) {
        reader.error(key.location, format!("external: unknown key {:?}", key.name));
    }
    external.value = Value::Bool(true);
    let Some(name) = name else { return };
    match entries.get("name") {
        Some(own) if own.as_text() != name.as_text() => {
            reader.error(location, "name conflicts with external.name; use only name");
        }
        _ => drop(entries.insert(Key { location, name: "name".to_owned() }, name)),
    }
}

/// Normalizes a top-level volume. If its driver options bind a host directory, makes that path
/// absolute.
pub(crate) fn volume_resource(reader: &mut Reader<'_>, node: &mut Node) {
    external(reader, node);
    if node.text_of("driver") != Some("local") {
        return;
    }
    let Value::Map(entries) = &mut node.value else { return };
    let Some(options) = entries.get_mut("driver_opts") else { return };
    if options.text_of("o") != Some("bind") {
        return;
    }
    let Value::Map(options) = &mut options.value else { return };
    let Some(device) = options.get_mut("device") else { return };
    match device.as_text().map(|text| reader.absolute(text)) {
        Some(Ok(path)) => device.value = Value::Text(path),
        Some(Err(rule)) => reader.error(device.location, rule),
        None => {}
    }
}
