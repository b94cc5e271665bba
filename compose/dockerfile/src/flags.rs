//! Parses the `--NAME=VALUE` flags that precede an instruction's arguments (BuildKit's
//! `instructions/bflag.go`).

use shoal_proto::text::suggest::did_you_mean;

use crate::diagnostic::{Diagnostic, SourceLocation, truncated};
use crate::expandable_string::Expandable;

/// The flags of an instruction that have not been consumed yet.
#[derive(Debug)]
pub(crate) struct Flags {
    remaining: Vec<Flag>,
    /// Flag names looked up so far, used for suggestions.
    known: Vec<&'static str>,
}

#[derive(Debug)]
struct Flag {
    location: SourceLocation,
    name: String,
    value: Option<String>,
}

impl Flags {
    pub(crate) fn new(words: impl IntoIterator<Item = (SourceLocation, String)>) -> Self {
        let remaining = words.into_iter().map(|(location, word)| {
            let word = word.trim_start_matches('-');
            match word.split_once('=') {
                Some((name, value)) => {
                    Flag { location, name: name.to_owned(), value: Some(value.to_owned()) }
                }
                None => Flag { location, name: word.to_owned(), value: None },
            }
        });
        Self { remaining: remaining.collect(), known: Vec::new() }
    }

    /// Removes and returns all flags called `name`.
    fn take(&mut self, name: &'static str) -> Vec<Flag> {
        self.known.push(name);
        self.remaining.extract_if(.., |flag| flag.name == name).collect()
    }

    /// Consumes a repeatable flag and returns its values.
    pub(crate) fn all(
        &mut self,
        name: &'static str,
    ) -> Result<Vec<(SourceLocation, String)>, Diagnostic> {
        let value = |Flag { location, value, .. }| match value {
            Some(value) => Ok((location, value)),
            None => Err(location.error(format!("--{name} needs a value: --{name}=…"))),
        };
        self.take(name).into_iter().map(value).collect()
    }

    /// Consumes a flag that may appear only once. An empty value counts as absent.
    pub(crate) fn one(
        &mut self,
        name: &'static str,
    ) -> Result<Option<(SourceLocation, String)>, Diagnostic> {
        let mut all = self.all(name)?;
        let last = all.pop().filter(|(_, value)| !value.is_empty());
        if all.is_empty() { Ok(last) } else { Err(all[0].0.error(duplicate_flag_message(name))) }
    }

    /// Consumes a single-use flag whose value may contain variables.
    pub(crate) fn text(
        &mut self,
        name: &'static str,
        escape: char,
    ) -> Result<Option<Expandable>, Diagnostic> {
        Ok(self.one(name)?.map(|(location, value)| Expandable::new(value, location, escape)))
    }

    /// Consumes a boolean flag: `--NAME`, `--NAME=true` or `--NAME=false`. Returns `None` if it is
    /// absent.
    pub(crate) fn boolean(&mut self, name: &'static str) -> Result<Option<bool>, Diagnostic> {
        let mut all = self.take(name);
        let Some(flag) = all.pop() else { return Ok(None) };
        if !all.is_empty() {
            return Err(flag.location.error(duplicate_flag_message(name)));
        }
        match flag.value.as_deref().map(str::to_ascii_lowercase).as_deref() {
            None | Some("true") => Ok(Some(true)),
            Some("false") => Ok(Some(false)),
            Some(value) => {
                let value = truncated(value);
                Err(flag
                    .location
                    .error(format!("invalid --{name} value {value:?}: expected true or false")))
            }
        }
    }

    /// Reports the first unconsumed flag as unknown.
    pub(crate) fn finish(self, instruction: &str) -> Result<(), Diagnostic> {
        let Some(flag) = self.remaining.first() else { return Ok(()) };
        let name = truncated(&flag.name);
        let suggestion = did_you_mean(&flag.name, self.known.iter().copied());
        let message = match &self.known[..] {
            [] => format!("unknown flag --{name}: {instruction} takes no flags"),
            _ => format!("unknown flag --{name} for {instruction}{suggestion}"),
        };
        Err(flag.location.error(message))
    }
}

fn duplicate_flag_message(name: &str) -> String {
    format!("duplicate flag --{name}")
}
