//! Parses the `--NAME=VALUE` flags that precede an instruction's arguments (BuildKit's
//! `instructions/bflag.go`).

use shoal_proto::text::suggest::did_you_mean;

use crate::diagnostic::{Diagnostic, Place, shortened};
use crate::expandable::Text;

/// The flags of an instruction that have not been consumed yet.
#[derive(Debug)]
pub(crate) struct Flags {
    given: Vec<Flag>,
    /// Flag names looked up so far, used for suggestions.
    known: Vec<&'static str>,
}

#[derive(Debug)]
struct Flag {
    place: Place,
    name: String,
    value: Option<String>,
}

impl Flags {
    pub(crate) fn new(words: impl IntoIterator<Item = (Place, String)>) -> Self {
        let given = words.into_iter().map(|(place, word)| {
            let word = word.trim_start_matches('-');
            match word.split_once('=') {
                Some((name, value)) => {
                    Flag { place, name: name.to_owned(), value: Some(value.to_owned()) }
                }
                None => Flag { place, name: word.to_owned(), value: None },
            }
        });
        Self { given: given.collect(), known: Vec::new() }
    }

    /// Removes and returns all flags called `name`.
    fn take(&mut self, name: &'static str) -> Vec<Flag> {
        self.known.push(name);
        self.given.extract_if(.., |flag| flag.name == name).collect()
    }

    /// Consumes a repeatable flag and returns its values.
    pub(crate) fn all(&mut self, name: &'static str) -> Result<Vec<(Place, String)>, Diagnostic> {
        let value = |Flag { place, value, .. }| match value {
            Some(value) => Ok((place, value)),
            None => Err(place.error(format!("--{name} needs a value: --{name}=…"))),
        };
        self.take(name).into_iter().map(value).collect()
    }

    /// Consumes a flag that may appear only once. An empty value counts as absent.
    pub(crate) fn one(
        &mut self,
        name: &'static str,
    ) -> Result<Option<(Place, String)>, Diagnostic> {
        let mut all = self.all(name)?;
        let last = all.pop().filter(|(_, value)| !value.is_empty());
        if all.is_empty() { Ok(last) } else { Err(all[0].0.error(twice(name))) }
    }

    /// Consumes a single-use flag whose value may contain variables.
    pub(crate) fn text(
        &mut self,
        name: &'static str,
        escape: char,
    ) -> Result<Option<Text>, Diagnostic> {
        Ok(self.one(name)?.map(|(place, value)| Text::new(value, place, escape)))
    }

    /// Consumes a boolean flag: `--NAME`, `--NAME=true` or `--NAME=false`. Returns `None` if it is
    /// absent.
    pub(crate) fn switch(&mut self, name: &'static str) -> Result<Option<bool>, Diagnostic> {
        let mut all = self.take(name);
        let Some(flag) = all.pop() else { return Ok(None) };
        if !all.is_empty() {
            return Err(flag.place.error(twice(name)));
        }
        match flag.value.as_deref().map(str::to_ascii_lowercase).as_deref() {
            None | Some("true") => Ok(Some(true)),
            Some("false") => Ok(Some(false)),
            Some(value) => {
                let value = shortened(value);
                Err(flag.place.error(format!("invalid --{name} value {value:?}: expected true or false")))
            }
        }
    }

    /// Reports the first unconsumed flag as unknown.
    pub(crate) fn finish(self, instruction: &str) -> Result<(), Diagnostic> {
        let Some(flag) = self.given.first() else { return Ok(()) };
        let name = shortened(&flag.name);
        let near = did_you_mean(&flag.name, self.known.iter().copied());
        let message = match &self.known[..] {
            [] => format!("unknown flag --{name}: {instruction} takes no flags"),
            _ => format!("unknown flag --{name} for {instruction}{near}"),
        };
        Err(flag.place.error(message))
    }
}

fn twice(name: &str) -> String {
    format!("duplicate flag --{name}")
}
