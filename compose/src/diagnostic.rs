//! Collects errors and warnings with their source locations. Each is shown as
//! `app.yml:7:5: services.web: …`, followed by the source line.

pub(crate) mod group;
mod redact;

use std::collections::BTreeSet;

use shoal_proto::text::diagnostic::MAX_DIAGNOSTICS;
pub use shoal_proto::text::diagnostic::{Diagnostic, Errors, MissingInput};

use self::redact::Secrets;
use crate::dotenv::UnsetVariable;
use crate::environment::Variables;
use crate::syntax_tree::SourceLocation;
use crate::{SourceFile, text};

/// Maximum number of values in a project after expanding aliases, ranges, variables and `extends`.
/// Prevents "billion laughs" attacks.
const MAX_WEIGHT: usize = 320_000;
/// Maximum length in bytes of a message or displayed source line, either of which could otherwise
/// contain an entire file.
const MAX_LINE_LEN: usize = 1000;

/// Diagnostics collected during loading, with the source files needed to display them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Log {
    files: Vec<SourceFile>,
    /// Byte offset of the start of each line, per file.
    lines: Vec<Vec<usize>>,
    weight: usize,
    errors: Vec<(SourceLocation, String)>,
    warnings: Vec<group::Warning>,
    /// References to unset variables, which share one warning.
    unset: Vec<(SourceLocation, String)>,
    /// The variables and files that the user could supply.
    missing: Vec<MissingInput>,
    /// Errors and warnings already reported, for deduplication.
    reported: BTreeSet<(SourceLocation, String)>,
    secrets: Secrets,
}

impl Log {
    /// Keeps the values of the secrets among `variables` out of the messages.
    pub(crate) fn hide_secrets(&mut self, variables: &Variables) {
        self.secrets.set(variables);
    }

    /// Records that the value at `location` is interpolated from `template`.
    pub(crate) fn record_template(&mut self, location: SourceLocation, template: &str) {
        self.secrets.record_references(location, template);
    }

    /// Registers a source file and returns the index that source locations use to refer to it.
    pub(crate) fn add_file(&mut self, file: SourceFile) -> u32 {
        let ends = text::lines(&file.text).scan(0, |end, line| {
            *end += line.len();
            Some(*end)
        });
        self.lines.push(std::iter::once(0).chain(ends).collect());
        self.files.push(file);
        u32::try_from(self.files.len() - 1).unwrap_or(u32::MAX)
    }

    pub(crate) fn source(&self, file: u32) -> &SourceFile {
        &self.files[file as usize]
    }

    /// Charges `weight` nodes against the project size limit. Returns `None` if the limit is
    /// exceeded, and reports an error the first time.
    pub(crate) fn charge(&mut self, location: SourceLocation, weight: usize) -> Option<()> {
        let was_too_large = self.is_too_large();
        self.weight = self.weight.saturating_add(weight);
        if self.weight <= MAX_WEIGHT {
            return Some(());
        }
        if !was_too_large {
            let rule = "the compose file is too large";
            let count = format!("more than {MAX_WEIGHT} values");
            let with = "counting expanded aliases, ranges and variables";
            self.error(location, format!("{rule}: {count}, {with}"));
        }
        None
    }

    /// Returns the line of `location`, unless it is too long to be shown.
    fn line(&self, location: SourceLocation) -> Option<&str> {
        let file = self.files.get(location.file as usize)?;
        let starts = self.lines.get(location.file as usize)?;
        let index = location.line.saturating_sub(1) as usize;
        let end = starts.get(index + 1).copied().unwrap_or(file.text.len());
        let line = file.text.get(*starts.get(index)?..end)?;
        (line.len() <= MAX_LINE_LEN).then(|| line.trim_end_matches(text::LINE_BREAKS))
    }

    pub(crate) fn diagnostic(&self, location: SourceLocation, message: String) -> Diagnostic {
        let file = self.files.get(location.file as usize);
        let line = self.line(location).filter(|line| !redact::has_secret(line));
        Diagnostic {
            file: file.map(|file| file.path.clone()).unwrap_or_default(),
            line: location.line as usize,
            column: location.column as usize,
            message,
            source_line: line.unwrap_or_default().to_owned(),
        }
    }

    pub(crate) fn error(&mut self, location: SourceLocation, message: impl Into<String>) {
        if self.is_full() {
            return;
        }
        let message = truncate(self.secrets.mask(location, message.into()));
        if self.reported.insert((location, message.clone())) {
            self.errors.push((location, message));
        }
    }

    pub(crate) fn warn(&mut self, location: SourceLocation, message: impl Into<String>) {
        let rule = self.secrets.mask(location, message.into());
        self.add_warning(group::Warning { location, path: None, rule });
    }

    /// Warns about the attribute at `path`. The warnings of a file that share a `rule` are merged.
    pub(crate) fn warn_at(
        &mut self,
        location: SourceLocation,
        path: &dyn std::fmt::Display,
        rule: &dyn std::fmt::Display,
    ) {
        let [path, rule] = [path, rule].map(|text| self.secrets.mask(location, text.to_string()));
        self.add_warning(group::Warning { location, path: Some(truncate(path)), rule });
    }

    fn add_warning(&mut self, warning: group::Warning) {
        if self.reported.insert((warning.location, warning.message())) {
            self.warnings.push(group::Warning { rule: truncate(warning.rule), ..warning });
        }
    }

    /// Records a reference to the unset variable `name` in a compose file.
    pub(crate) fn record_unset(&mut self, location: SourceLocation, name: String) {
        if self.line(location).is_some_and(|line| redact::continues_secret(line, &name)) {
            let problem = "a $ starts a variable that is not set; defaulting to an empty string";
            self.warn(location, format!("{problem} (use $$ for a literal dollar sign)"));
            self.record_missing(MissingInput::UnsetVariable(name));
        } else {
            self.unset.push((location, name));
        }
    }

    /// Records an input that the user could supply. The caller reports the error.
    pub(crate) fn record_missing(&mut self, input: MissingInput) {
        if self.missing.len() < MAX_DIAGNOSTICS && !self.missing.contains(&input) {
            self.missing.push(input);
        }
    }

    /// Returns the missing inputs of a project that has no errors. Call [`Self::finish`] first.
    pub(crate) fn missing(&self) -> &[MissingInput] {
        &self.missing
    }

    /// Adds the unset variables to the missing inputs. A variable is required if a value is invalid
    /// without it, such as the mount `${DATA}:/data`.
    fn record_unset_as_missing(&mut self) {
        // A required variable would explain the error just as well.
        let has_other_cause =
            self.missing.iter().any(|input| matches!(input, MissingInput::RequiredVariable { .. }));

        for (location, name) in std::mem::take(&mut self.unset) {
            let is_cause = !has_other_cause && self.has_error_at(location);
            self.record_missing(match is_cause {
                true => MissingInput::RequiredVariable { name, hint: String::new() },
                false => MissingInput::UnsetVariable(name),
            });
        }
    }

    /// Warns about unset variables referenced in an env file. Source lines are omitted because they
    /// may contain passwords.
    pub(crate) fn warn_unset(&mut self, path: &str, unset: Option<UnsetVariable>) {
        let Some(UnsetVariable { line, column, message }) = unset else { return };
        let is_match = |file: &SourceFile| file.path == path && file.text.is_empty();
        let known =
            self.files.iter().position(is_match).and_then(|index| u32::try_from(index).ok());
        let file = known.unwrap_or_else(|| self.add_file(SourceFile::new(path, "")));
        self.warn(SourceLocation { file, line, column }, message);
    }

    /// Returns whether the size limit enforced by [`Self::charge`] has been exceeded.
    pub(crate) fn is_too_large(&self) -> bool {
        self.weight > MAX_WEIGHT
    }

    /// Returns whether an error has been reported at `location`.
    pub(crate) fn has_error_at(&self, location: SourceLocation) -> bool {
        self.errors.iter().any(|(own, _)| *own == location)
    }

    /// Returns whether the error limit has been reached, so that further errors are dropped.
    pub(crate) fn is_full(&self) -> bool {
        self.errors.len() >= MAX_DIAGNOSTICS
    }

    /// Drains the diagnostics and returns the warnings, or the errors if there are any. Source
    /// files stay registered.
    pub(crate) fn finish(&mut self) -> Result<Vec<Diagnostic>, Errors> {
        let show = |log: &Self, reported: &[(SourceLocation, String)]| -> Vec<Diagnostic> {
            let reported = reported.iter().take(MAX_DIAGNOSTICS);
            reported.map(|(location, message)| log.diagnostic(*location, message.clone())).collect()
        };

        self.errors.sort_by_key(|(location, _)| *location);
        let mut warnings = group::merge(&self.warnings);
        if let Some((location, _)) = self.unset.first() {
            let names: Vec<&str> = self.unset.iter().map(|(_, name)| name.as_str()).collect();
            warnings.insert(0, (*location, truncate(group::unset_variables(&names))));
        }
        let errors = show(self, &self.errors);
        let warnings = show(self, &warnings);

        self.record_unset_as_missing();
        self.errors.clear();
        self.warnings.clear();
        self.reported.clear();
        if errors.is_empty() {
            return Ok(warnings);
        }
        Err(Errors::from(errors).with_missing(std::mem::take(&mut self.missing)))
    }
}

fn truncate(mut message: String) -> String {
    if message.len() > MAX_LINE_LEN {
        let end = (0..=MAX_LINE_LEN).rev().find(|end| message.is_char_boundary(*end));
        message.truncate(end.unwrap_or(0));
        message.push('…');
    }
    message
}
