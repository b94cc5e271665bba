//! The files that a project uses if the user names none.

use std::collections::BTreeMap;

/// Default file names, in lookup order (Compose Specification, "Compose file").
pub const COMPOSE_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Override file names. The first that exists is merged over the default file (Compose
/// Specification, "Merge").
pub const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Default Dockerfile names, in lookup order.
pub const DOCKERFILES: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];

/// Returns the files listed in `COMPOSE_FILE`, if it is set.
#[must_use]
pub fn files_from_env(environment: &BTreeMap<String, String>) -> Option<Vec<&str>> {
    let non_empty = |name: &str| environment.get(name).filter(|text| !text.is_empty());
    let separator = non_empty("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
    let files = non_empty("COMPOSE_FILE")?.split(separator).filter(|file| !file.is_empty());
    Some(files.collect())
}
