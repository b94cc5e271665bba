//! Converts the entries of a catalog in the format of Dokploy/templates to compose projects.
//!
//! A template is untrusted. Its project refers to no file outside itself and to no variable of the
//! user's shell, has routes only within the user's domain, and uses no object of another stack. What
//! its containers may do is decided by the deploy, like for any other project.
//!
//! 1. [`manifest`] reads `template.toml`, and [`values`] evaluates its `${…}` expressions.
//! 2. [`routes`] chooses the host names.
//! 3. [`document`] adapts the syntax tree of the compose file, and [`emit`] writes it. Values enter
//!    only as nodes of that tree or as quoted lines of `.env`, so they cannot add syntax.
//! 4. [`inspect`] loads the result, and reports what the user should know about it.

mod document;
mod emit;
mod generators;
mod inspect;
mod manifest;
mod metadata;
mod mounts;
mod ports;
mod render;
mod routes;
#[cfg(test)]
mod tests;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::text::suggest;
use shoal_proto::v1::{RenderTemplateRequest, RenderTemplateResponse, TemplateEntry};

/// Maximum size in bytes of each file of a template.
pub const MAX_FILE_BYTES: u64 = 512 << 10;
/// The `.env` variable that keeps `ctl` from taking a project's variables from the shell.
pub const IGNORE_SHELL_VARIABLE: &str = "SHOAL_IGNORE_SHELL";
/// The variable with the default of `ctl stack deploy --resolve-image`, which also applies to uploads
/// and Git syncs.
pub const RESOLVE_IMAGE_VARIABLE: &str = "SHOAL_RESOLVE_IMAGE";

/// The name, the value and the comment of each setting that ends a project's `.env`.
const ENV_SETTINGS: [(&str, &str, &str); 2] = [
    (IGNORE_SHELL_VARIABLE, "true", "Variables of the shell do not reach this project."),
    (
        RESOLVE_IMAGE_VARIABLE,
        "changed",
        "Images keep their digests until you deploy with newer images (--resolve-image always).",
    ),
];

const MAX_TEMPLATES: usize = 2000;
const MAX_NAME_LEN: usize = 64;
const MAX_SUGGESTIONS: usize = 5;
const LICENSE_FILE: &str = "LICENSE";
/// The files of a template, below `blueprints/NAME`.
const TEMPLATE_FILES: [&str; 3] = ["meta.json", "template.toml", "docker-compose.yml"];

/// The name of each built-in template, and the contents of its [`TEMPLATE_FILES`].
const BUILT_IN: [(&str, [&str; 3]); 2] = [
    (
        "mariadb",
        [
            include_str!("catalog/built_in/mariadb/meta.json"),
            include_str!("catalog/built_in/mariadb/template.toml"),
            include_str!("catalog/built_in/mariadb/docker-compose.yml"),
        ],
    ),
    (
        "postgres",
        [
            include_str!("catalog/built_in/postgres/meta.json"),
            include_str!("catalog/built_in/postgres/template.toml"),
            include_str!("catalog/built_in/postgres/docker-compose.yml"),
        ],
    ),
];

/// Why a template cannot be converted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// A value of the request is missing or invalid.
    #[error("{0}")]
    Request(String),
    /// The template is broken, or does something that a template may not.
    #[error("{0}")]
    Unavailable(String),
}

impl TemplateError {
    fn unavailable(reason: impl AsRef<str>) -> Self {
        Self::Unavailable(metadata::plain_text(reason.as_ref()))
    }
}

/// The inputs of a conversion that differ between calls.
pub struct Entropy {
    /// Bytes from the system's random source, from which all passwords are derived.
    pub seed: [u8; 32],
    /// The current time, in seconds since the Unix epoch.
    pub now: i64,
}

/// A converted template.
#[derive(Debug, Clone)]
pub struct Rendered {
    /// The project and its description.
    pub response: RenderTemplateResponse,
    /// The full names of the volumes that the project declares.
    pub volumes: Vec<String>,
}

/// An entry of a catalog.
#[derive(Debug, Clone)]
pub struct Template {
    entry: TemplateEntry,
    manifest: String,
    compose: String,
}

impl Template {
    /// Reads a template from its [`TEMPLATE_FILES`], and converts it once to describe it.
    fn new(mut entry: TemplateEntry, files: [Option<&str>; 3]) -> Self {
        let [meta, manifest, compose] = files.map(Option::unwrap_or_default);
        metadata::fill(&mut entry, meta);
        let mut template =
            Self { entry, manifest: manifest.to_owned(), compose: compose.to_owned() };

        let described = match files.iter().position(Option::is_none) {
            Some(index) => Err(TemplateError::unavailable(format!(
                "{} is missing, or is not a regular text file of at most {} KiB",
                TEMPLATE_FILES[index],
                MAX_FILE_BYTES >> 10
            ))),
            None => render::describe(&template),
        };
        match described {
            Ok(entry) => template.entry = entry,
            Err(error) => template.entry.unavailable_reason = error.to_string(),
        }
        template
    }

    /// Returns the template's description.
    #[must_use]
    pub fn entry(&self) -> &TemplateEntry {
        &self.entry
    }

    /// Converts the template to a project with the values of `request`.
    ///
    /// # Errors
    /// Fails if the template is unavailable, or if a value is missing or invalid.
    pub fn render(
        &self,
        request: &RenderTemplateRequest,
        entropy: &Entropy,
    ) -> Result<Rendered, TemplateError> {
        match self.entry.unavailable_reason.as_str() {
            "" => render::render(self, request, entropy),
            reason => Err(TemplateError::unavailable(reason)),
        }
    }
}

/// The built-in templates, followed by those of a repository.
#[derive(Debug, Clone)]
pub struct Catalog {
    templates: Vec<Template>,
}

impl Catalog {
    /// Returns a catalog with only the built-in templates.
    #[must_use]
    pub fn built_in() -> Self {
        let mut templates = Vec::new();
        for (name, files) in BUILT_IN {
            let entry = new_entry(name, "built-in", env!("CARGO_PKG_LICENSE"));
            templates.push(Template::new(entry, files.map(Some)));
        }
        Self { templates }
    }

    /// Returns whether [`Self::read`] uses the file at `path` of a repository.
    #[must_use]
    pub fn uses(path: &str) -> bool {
        path == LICENSE_FILE || template_name(path).is_some()
    }

    /// Reads the repository at the URL `origin` from the text of its `files`, by path. A template
    /// cannot replace a built-in template.
    #[must_use]
    pub fn read(origin: &str, files: &BTreeMap<String, String>) -> Self {
        let origin = metadata::plain_text(origin);
        let license = files.get(LICENSE_FILE).map_or("", |text| metadata::license(text));
        let names: BTreeSet<&str> = files.keys().filter_map(|path| template_name(path)).collect();

        let mut catalog = Self::built_in();
        for name in names.into_iter().take(MAX_TEMPLATES) {
            if catalog.get(name).is_some() {
                continue;
            }
            let texts = TEMPLATE_FILES
                .map(|file| files.get(&format!("blueprints/{name}/{file}")).map(String::as_str));
            catalog.templates.push(Template::new(new_entry(name, &origin, license), texts));
        }
        catalog
    }

    /// Returns the descriptions of all templates.
    pub fn entries(&self) -> impl Iterator<Item = &TemplateEntry> {
        self.templates.iter().map(Template::entry)
    }

    /// Returns the template called `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Template> {
        self.templates.iter().find(|template| template.entry.name == name)
    }

    /// Returns the name that is nearest to `name`, and a few names that contain it.
    #[must_use]
    pub fn similar_names(&self, name: &str) -> Vec<&str> {
        let names: Vec<&str> = self.entries().map(|entry| entry.name.as_str()).collect();
        let nearest = suggest::nearest(name, names.iter().copied());

        let part = name.to_lowercase();
        let longer =
            names.into_iter().filter(|known| known.contains(&part) && Some(*known) != nearest);
        nearest.into_iter().chain(longer).take(MAX_SUGGESTIONS).collect()
    }
}

fn new_entry(name: &str, origin: &str, license: &str) -> TemplateEntry {
    TemplateEntry {
        name: name.to_owned(),
        title: name.to_owned(),
        origin: origin.to_owned(),
        license: license.to_owned(),
        ..TemplateEntry::default()
    }
}

/// Returns the name of the template to which the file at `path` belongs.
fn template_name(path: &str) -> Option<&str> {
    let (name, file) = path.strip_prefix("blueprints/")?.split_once('/')?;
    let is_valid = name.len() <= MAX_NAME_LEN
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && crate::name::is_valid_key(name);
    (is_valid && TEMPLATE_FILES.contains(&file)).then_some(name)
}
