//! Confines a template's files and relative mounts to the project's `files` directory.
//!
//! A relative mount without files holds data. It becomes a volume, which is backed up and can move.
//! Variables in mounts are resolved here, because a later value could lead out of the project.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::TemplateError;
use super::document::{insert, literal, resolve};
use super::routes::dns_label;
use crate::syntax_tree::{Node, Value};

const MAX_PATH_BYTES: usize = 200;

/// The contents of a template's files, by their path below `files/`.
pub(super) type Files = BTreeMap<String, String>;

/// Adds an entry of `config.mounts` to `files`, unless it only stands for a directory.
pub(super) fn add_file(files: &mut Files, path: &str, text: String) -> Result<(), TemplateError> {
    let path = file_path(path)?;
    if text.trim().is_empty() && Path::new(&path).extension().is_none() {
        return Ok(());
    }

    let overlaps = |other: &String| is_below(other, &path) || is_below(&path, other);
    if path.is_empty() || files.keys().any(overlaps) {
        let reason = format!("files/{path} is both a file and a directory");
        return Err(TemplateError::unavailable(reason));
    }
    files.insert(path, text);
    Ok(())
}

/// Returns the path below `files/` for `../files/PATH`, `./PATH`, `/files/PATH` or `/PATH`.
pub(super) fn file_path(written: &str) -> Result<String, TemplateError> {
    let inside = written.strip_prefix("../").filter(|rest| rest.split('/').next() == Some("files"));
    let names = inside.unwrap_or(written).split('/').filter(|name| !matches!(*name, "" | "."));
    let names: Vec<&str> = names.skip_while(|name| *name == "files").collect();

    if written.len() > MAX_PATH_BYTES || !names.iter().all(|name| is_plain_name(name)) {
        return Err(TemplateError::unavailable(format!(
            "the path {written:?} leaves the template's files, or has a name that is not allowed"
        )));
    }
    Ok(names.join("/"))
}

fn is_plain_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-@+".contains(letter);
    name.chars().all(is_plain) && name != ".." && !name.eq_ignore_ascii_case(".git")
}

fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
}

/// Rewrites the entries of the services' `volumes`.
pub(super) struct Mounts<'a> {
    pub(super) files: &'a Files,
    pub(super) env: &'a BTreeMap<String, String>,
    /// The keys of the template's own volumes.
    pub(super) declared: BTreeSet<String>,
    /// The keys of the volumes that replace directories.
    pub(super) added: BTreeSet<String>,
    /// Explains each mount whose variables were resolved.
    pub(super) notes: Vec<String>,
}

impl Mounts<'_> {
    pub(super) fn rewrite(&mut self, mount: &mut Node) -> Result<(), TemplateError> {
        let Some(written) = mount.as_text() else { return self.rewrite_long_form(mount) };

        let mut resolved = resolve(written, self.env)?;
        if let Some((source, rest)) = resolved.split_once(':') {
            let target = rest.split(':').next().unwrap_or_default();
            resolved = format!("{}:{rest}", self.source(source, target)?);
        }
        if written.contains('$') {
            self.notes.push(format!("The mount {written} became {resolved} in compose.yaml."));
        }

        mount.value = literal(&resolved);
        Ok(())
    }

    fn rewrite_long_form(&mut self, mount: &mut Node) -> Result<(), TemplateError> {
        let is_image = mount.text_of("type") == Some("image");
        let Some(written) = mount.text_of("source").filter(|_| !is_image) else { return Ok(()) };

        let target = mount.text_of("target").unwrap_or_default();
        let source = self.source(&resolve(written, self.env)?, target)?;
        if written.contains('$') {
            self.notes.push(format!("The mount {written} became {source} in compose.yaml."));
        }

        let Some(entries) = mount.as_map_mut() else { return Ok(()) };
        if self.added.contains(&source) {
            entries.shift_remove("bind");
            insert(entries, "type", Value::text("volume"));
        }
        insert(entries, "source", literal(&source));
        Ok(())
    }

    /// Returns what to mount at `target` in place of `source`.
    fn source(&mut self, source: &str, target: &str) -> Result<String, TemplateError> {
        if source.is_empty() || source.starts_with('~') {
            return Ok(self.add_volume(target));
        }
        let is_volume = !source.starts_with('.') && !source.contains('/');
        if is_volume || source.starts_with('/') {
            return Ok(source.to_owned());
        }

        let path = file_path(source)?;
        let is_mounted = |file: &String| path.is_empty() || *file == path || is_below(file, &path);
        if self.files.keys().any(is_mounted) {
            return Ok(format!("./files/{path}"));
        }
        Ok(self.add_volume(&path))
    }

    /// Returns the key of the volume that replaces the directory `path`.
    fn add_volume(&mut self, path: &str) -> String {
        let mut key = dns_label(path);
        while self.declared.contains(&key) {
            key.push_str("-files");
        }
        self.added.insert(key.clone());
        key
    }
}
