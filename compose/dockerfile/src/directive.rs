//! Parses the `# syntax=`, `# escape=` and `# check=` directives at the top of a Dockerfile
//! (Dockerfile reference, "Parser directives").

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::diagnostic::{Diagnostic, Source, SourceLocation, truncated};

/// An invalid value in a parser directive.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectiveError {
    #[error("invalid escape character {0:?}: expected \\ or `")]
    Escape(String),
    #[error(
        "unsupported syntax {0}: only docker/dockerfile is supported; for another frontend, \
         build with `docker buildx create --use` and `docker buildx build --load`"
    )]
    Syntax(String),
    #[error("invalid check option {0:?}: expected skip=RULES, experimental=RULES or error=true")]
    CheckOption(String),
}

#[derive(Debug)]
pub(crate) struct Directives {
    pub(crate) syntax: Option<String>,
    pub(crate) escape: char,
    pub(crate) checks: Checks,
    /// Byte offset of the first line after the directives.
    pub(crate) end: usize,
}

impl Directives {
    pub(crate) fn parse(source: &Arc<Source>) -> Result<Self, Diagnostic> {
        let text = &source.text;
        // Skip a byte order mark and a shebang line.
        let mut end = if text.starts_with('\u{feff}') { '\u{feff}'.len_utf8() } else { 0 };
        if text[end..].starts_with("#!") {
            end = text.find('\n').map_or(text.len(), |end| end + 1);
        }

        let mut read = Self { syntax: None, escape: '\\', checks: Checks::default(), end };
        let mut seen = BTreeSet::new();
        for line in text[end..].split_inclusive('\n') {
            let comment = line.trim_start().strip_prefix('#');
            let Some((name, value)) = comment.and_then(directive) else { break };
            let place =
                SourceLocation::new(source, read.end + (line.len() - line.trim_start().len()));
            read.set(&name, value).map_err(|reason| place.error(reason.to_string()))?;
            if !seen.insert(name.clone()) {
                return Err(place.error(format!("duplicate directive # {name}=")));
            }
            read.end += line.len();
        }
        Ok(read)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), DirectiveError> {
        let first = value.split(' ').next().unwrap_or_default();
        match (name, value) {
            ("escape", "\\") => self.escape = '\\',
            ("escape", "`") => self.escape = '`',
            ("escape", _) => return Err(DirectiveError::Escape(truncated(value))),
            ("check", _) => self.checks = Checks::parse(first)?,
            // The only other directive is `syntax`.
            _ if is_dockerfile_frontend(first) => self.syntax = Some(first.to_owned()),
            _ => return Err(DirectiveError::Syntax(truncated(first))),
        }
        Ok(())
    }
}

/// Returns whether `image` is the standard Dockerfile frontend, such as `docker/dockerfile:1`, on
/// any registry.
#[must_use]
pub fn is_dockerfile_frontend(image: &str) -> bool {
    let name = image.split('@').next().unwrap_or_default().rsplit('/').next().unwrap_or_default();
    matches!(name.split(':').next(), Some("dockerfile" | "dockerfile-upstream"))
}

/// Parses the text after `#` as `NAME = VALUE`. Returns `None` unless it is a known directive.
fn directive(comment: &str) -> Option<(String, &str)> {
    let (name, value) = comment.split_once('=')?;
    let name = name.trim().to_ascii_lowercase();
    let value = value.trim();
    let known = matches!(&name[..], "syntax" | "escape" | "check");
    (known && !value.is_empty()).then_some((name, value))
}

/// Lint configuration, such as `skip=RULE,RULE;error=true;experimental=all`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Checks {
    skip: Rules,
    experimental: Rules,
    /// Whether warnings are treated as errors.
    pub(crate) error: bool,
}

/// Maximum number of names that a list of rules keeps. Far fewer rules exist.
const MAX_RULE_NAMES: usize = 256;

#[derive(Debug, Clone, Default)]
struct Rules {
    all: bool,
    names: BTreeSet<String>,
}

impl Rules {
    fn add(&mut self, list: &str) {
        match list.trim() {
            "all" => self.all = true,
            list => {
                let names = list.split(',').take(MAX_RULE_NAMES - self.names.len());
                self.names.extend(names.map(|name| name.trim().to_owned()));
            }
        }
    }

    fn has(&self, rule: &str) -> bool {
        self.all || self.names.contains(rule)
    }
}

impl Checks {
    pub(crate) fn parse(text: &str) -> Result<Self, DirectiveError> {
        let mut checks = Self::default();
        for option in text.split(';') {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            match (name.trim(), value.trim()) {
                ("skip", rules) => checks.skip.add(rules),
                ("experimental", rules) => checks.experimental.add(rules),
                ("error", "true" | "1") => checks.error = true,
                ("error", "false" | "0") => checks.error = false,
                _ => return Err(DirectiveError::CheckOption(truncated(option))),
            }
        }
        Ok(checks)
    }

    /// Returns whether `rule` is enabled for an instruction, honoring any `check=skip=…` in the
    /// `comments` above it.
    pub(crate) fn is_enabled(&self, rule: &str, experimental: bool, comments: &[String]) -> bool {
        let inline = comments.iter().find_map(|comment| match directive(comment) {
            Some((name, value)) if name == "check" => value.split(' ').next(),
            _ => None,
        });
        let inline = inline.and_then(|inline| Self::parse(inline).ok()).unwrap_or_default();
        if experimental {
            return self.experimental.has(rule) || inline.experimental.has(rule);
        }
        !self.skip.has(rule) && !inline.skip.has(rule)
    }
}
