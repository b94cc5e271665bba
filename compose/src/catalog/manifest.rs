//! Reads `template.toml`. Like Dokploy, it ignores keys that the format does not define.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use toml::{Table, Value as Toml};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::TemplateError;
use crate::name::is_valid_key;

/// Maximum number of variables, of env entries and of files.
const MAX_ENTRIES: usize = 900;
const MAX_DOMAINS: usize = 32;
/// Maximum number of names in a dotted key, such as `config.env.NAME`.
const MAX_KEY_PARTS: usize = 4;

/// The contents of `template.toml`, with its `${…}` expressions not yet evaluated.
pub(super) struct Manifest {
    /// `[variables]`, which only the manifest itself can refer to.
    pub(super) variables: BTreeMap<String, String>,
    /// `config.env`, without quotes and comments.
    pub(super) env: IndexMap<String, String>,
    pub(super) domains: Vec<Domain>,
    /// The path and the contents of each file in `config.mounts`.
    pub(super) files: Vec<(String, String)>,
}

/// An entry of `config.domains`.
pub(super) struct Domain {
    pub(super) service: String,
    pub(super) port: u16,
    /// Empty if the template names no host.
    pub(super) host: String,
    /// Empty for the whole host.
    pub(super) path: String,
    pub(super) strips_path: bool,
}

impl Manifest {
    pub(super) fn parse(text: &str) -> Result<Self, TemplateError> {
        check_key_lengths(text)?;
        let root = toml::from_str::<Table>(text).map_err(|error| syntax_error(text, &error))?;
        let setting = |name: &str| root.get("config").and_then(|config| config.get(name));

        let manifest = Self {
            variables: scalars(root.get("variables")).collect(),
            env: env(setting("env")),
            domains: items(setting("domains")).iter().map(domain).collect::<Result<_, _>>()?,
            files: items(setting("mounts")).iter().filter_map(file).collect(),
        };

        let longest = manifest.variables.len().max(manifest.env.len()).max(manifest.files.len());
        if longest > MAX_ENTRIES || manifest.domains.len() > MAX_DOMAINS {
            return Err(TemplateError::unavailable(format!(
                "template.toml has more than {MAX_ENTRIES} variables or files, or more than \
                 {MAX_DOMAINS} domains"
            )));
        }
        Ok(manifest)
    }
}

/// Bounds the depth of the document. The parser allows 80 nested tables with 80 names in each key, and
/// their product overflows the stack, which aborts the agent.
fn check_key_lengths(text: &str) -> Result<(), TemplateError> {
    let mut parts = 1;
    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::Dot => parts += 1,
            TokenKind::Equals | TokenKind::Comma | TokenKind::Newline => parts = 1,
            _ => {}
        }
        if parts > MAX_KEY_PARTS {
            let reason = format!("template.toml has a key with more than {MAX_KEY_PARTS} parts");
            return Err(TemplateError::unavailable(reason));
        }
    }
    Ok(())
}

fn syntax_error(text: &str, error: &toml::de::Error) -> TemplateError {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    TemplateError::unavailable(format!(
        "template.toml is not valid TOML: line {line}: {}",
        error.message()
    ))
}

fn items(list: Option<&Toml>) -> &[Toml] {
    list.and_then(Toml::as_array).map(Vec::as_slice).unwrap_or_default()
}

fn scalar(value: &Toml) -> Option<String> {
    match value {
        Toml::String(text) => Some(text.clone()),
        Toml::Integer(number) => Some(number.to_string()),
        Toml::Float(number) => Some(number.to_string()),
        Toml::Boolean(flag) => Some(flag.to_string()),
        Toml::Datetime(_) | Toml::Array(_) | Toml::Table(_) => None,
    }
}

/// Returns the entries of a table that have scalar values.
fn scalars(table: Option<&Toml>) -> impl Iterator<Item = (String, String)> {
    let entries = table.and_then(Toml::as_table).into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name.clone(), scalar(value)?)))
}

/// Reads a table, or a list of `NAME=VALUE` lines and tables.
fn env(setting: Option<&Toml>) -> IndexMap<String, String> {
    let mut entries: Vec<(String, String)> = scalars(setting).collect();
    for item in items(setting) {
        match item.as_str().and_then(|line| line.split_once('=')) {
            Some((name, value)) => entries.push((name.trim().to_owned(), value.to_owned())),
            None => entries.extend(scalars(Some(item))),
        }
    }

    let entries = entries.into_iter().filter(|(name, _)| is_ordinary_name(name));
    entries.map(|(name, value)| (name, unquote(&value))).collect()
}

/// Returns whether a template may set the variable `name`. `COMPOSE_FILE`, `COMPOSE_PROJECT_NAME` and
/// their like would direct `ctl` to other files and stacks.
pub(super) fn is_ordinary_name(name: &str) -> bool {
    is_valid_key(name) && !name.starts_with("COMPOSE_") && !name.starts_with("SHOAL_")
}

/// Removes the syntax of an env file from a value, which Dokploy writes to `.env` as it is.
fn unquote(value: &str) -> String {
    let value = value.trim();
    for quote in ['"', '\''] {
        if let Some(inner) = value.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote)) {
            return inner.replace(&format!("\\{quote}"), &quote.to_string());
        }
    }
    value.split_once(" #").map_or(value, |(before, _)| before.trim_end()).to_owned()
}

fn domain(item: &Toml) -> Result<Domain, TemplateError> {
    let text = |name: &str| item.get(name).and_then(scalar).unwrap_or_default();
    let port = text("port").parse::<u16>().map_err(|_| {
        TemplateError::unavailable("an entry of config.domains in template.toml has no valid port")
    })?;

    Ok(Domain {
        service: text("serviceName"),
        port,
        host: text("host"),
        path: text("path").trim_end_matches('/').to_owned(),
        strips_path: text("stripPath") == "true",
    })
}

fn file(item: &Toml) -> Option<(String, String)> {
    Some((scalar(item.get("filePath")?)?, scalar(item.get("content")?)?))
}
