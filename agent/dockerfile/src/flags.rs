//! Options of an instruction, `--NAME=VALUE` before its arguments (BuildKit's `instructions/bflag.go`).

use shoal_proto::text::suggest::did_you_mean;

use crate::diagnostic::{Diagnostic, Place, shortened};
use crate::expandable::Text;

/// The options that are written, until each has been asked for.
#[derive(Debug)]
pub(crate) struct Flags {
    given: Vec<Flag>,
    /// What has been asked for.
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

    /// Takes all of a name.
    fn take(&mut self, name: &'static str) -> Vec<Flag> {
        self.known.push(name);
        self.given.extract_if(.., |flag| flag.name == name).collect()
    }

    /// The values of an option that can be there more than once.
    pub(crate) fn all(&mut self, name: &'static str) -> Result<Vec<(Place, String)>, Diagnostic> {
        let value = |Flag { place, value, .. }| match value {
            Some(value) => Ok((place, value)),
            None => Err(place.error(format!("--{name} needs a value: --{name}=…"))),
        };
        self.take(name).into_iter().map(value).collect()
    }

    /// The value of an option that can be there once; an empty one is none.
    pub(crate) fn one(
        &mut self,
        name: &'static str,
    ) -> Result<Option<(Place, String)>, Diagnostic> {
        let mut all = self.all(name)?;
        let last = all.pop().filter(|(_, value)| !value.is_empty());
        if all.is_empty() { Ok(last) } else { Err(all[0].0.error(twice(name))) }
    }

    /// The same, as a text that may hold variables.
    pub(crate) fn text(
        &mut self,
        name: &'static str,
        escape: char,
    ) -> Result<Option<Text>, Diagnostic> {
        Ok(self.one(name)?.map(|(place, value)| Text::new(value, place, escape)))
    }

    /// `--NAME`, `--NAME=true` or `--NAME=false`; none when it is not there.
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
                Err(flag.place.error(format!("--{name} is true or false, not {value:?}")))
            }
        }
    }

    /// What nobody has asked for is wrong.
    pub(crate) fn finish(self, instruction: &str) -> Result<(), Diagnostic> {
        let Some(flag) = self.given.first() else { return Ok(()) };
        let name = shortened(&flag.name);
        let near = did_you_mean(&flag.name, self.known.iter().copied());
        let message = match &self.known[..] {
            [] => format!("{instruction} has no options, such as --{name}"),
            _ => format!("{instruction} has no option --{name}{near}"),
        };
        Err(flag.place.error(message))
    }
}

fn twice(name: &str) -> String {
    format!("--{name} is there twice")
}
