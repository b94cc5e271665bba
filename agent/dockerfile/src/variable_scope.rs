//! The values of variables at an instruction (Dockerfile reference, "ARG", "ENV").

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::diagnostic::{Diagnostic, Place};
use crate::expansion_limit::Effort;
use crate::shell::{self, Style};
use crate::{Argument, Instruction, Kind};

/// Bytes that variables, and what is made of them, may take in all stages of a build together. A line can make a
/// megabyte of one word, and a stage begins with a copy of all that its base has.
const ROOM: usize = 32 << 20;
/// What a variable takes besides its name and its value.
const ENTRY: usize = 64;

/// Arguments that need no ARG, in any case: commands get them, and no image or cache keeps them.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

/// The variables at one point of a Dockerfile: those of ENV and ARG, of which the later one counts, as in
/// BuildKit.
#[derive(Debug, Clone, Default)]
pub struct Scope {
    variables: BTreeMap<String, String>,
    /// By ARG, with a value or without.
    declared: BTreeSet<String>,
    outside: Arc<Outside>,
}

/// What an ARG may get its value from.
#[derive(Debug, Clone, Default)]
struct Outside {
    /// `--build-arg`
    given: BTreeMap<String, String>,
    /// Platforms, and ARG above the first FROM.
    globals: BTreeMap<String, String>,
    room: Room,
    effort: Effort,
}

/// What is left of [`ROOM`]. Clones share it.
#[derive(Debug, Clone)]
struct Room(Arc<AtomicUsize>);

impl Default for Room {
    fn default() -> Self {
        Self(Arc::new(AtomicUsize::new(ROOM)))
    }
}

impl Scope {
    /// Above the first FROM: only what everybody has.
    pub(crate) fn above(
        given: &BTreeMap<String, String>,
        everybody: BTreeMap<String, String>,
    ) -> Self {
        let own = |(name, value): (String, String)| {
            let value = given.get(&name).cloned().unwrap_or(value);
            (name, value)
        };
        let outside = Outside { given: given.clone(), ..Outside::default() };
        let variables = everybody.into_iter().map(own).collect();
        Self { variables, declared: BTreeSet::new(), outside: Arc::new(outside) }
    }

    /// The same for stages: what it has is what their ARGs may ask for.
    pub(crate) fn global(mut self) -> Self {
        let globals = self.variables.clone();
        self.outside = Arc::new(Outside { globals, ..Outside::clone(&self.outside) });
        self
    }

    /// A stage's, which begins with its base's environment, `NAME=VALUE`.
    pub(crate) fn of_stage(&self, environment: &[String]) -> Self {
        let pairs = environment.iter().map(|entry| entry.split_once('=').unwrap_or((entry, "")));
        Self {
            variables: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            declared: BTreeSet::new(),
            outside: Arc::clone(&self.outside),
        }
    }

    /// A variable's value; none when it is not set.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// What a RUN gets as its environment, `NAME=VALUE` in the order of the names; [`Scope::proxies`] comes on top.
    #[must_use]
    pub fn environment(&self) -> Vec<String> {
        self.variables.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Proxies that the build was given, for the environment of a RUN, in both cases. They change no result, so
    /// they don't belong to a step's key.
    #[must_use]
    pub fn proxies(&self) -> Vec<String> {
        let is_proxy = |name: &str| PROXIES.iter().any(|proxy| name.eq_ignore_ascii_case(proxy));
        let given = self.outside.given.iter().filter(|(name, _)| is_proxy(name));
        let cases: BTreeMap<String, &String> = given
            .flat_map(|(name, value)| {
                [name.to_ascii_uppercase(), name.to_ascii_lowercase()].map(|name| (name, value))
            })
            .collect();
        let unset = cases.iter().filter(|(name, _)| !self.variables.contains_key(*name));
        unset.map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// The variables that an instruction depends on, with their values, for a step's key: those that it names, and
    /// for RUN all, as its command sees them all.
    #[must_use]
    pub fn used(&self, instruction: &Instruction) -> BTreeMap<String, String> {
        if matches!(instruction.kind, Kind::Run(_)) {
            return self.variables.clone();
        }
        let names = instruction.kind.variables().into_iter().flat_map(|(_, names)| names);
        names.filter_map(|name| Some((name.clone(), self.get(&name)?.to_owned()))).collect()
    }

    /// Whether somebody has said that there is such a variable, if only without a value.
    pub(crate) fn knows(&self, name: &str) -> bool {
        self.variables.contains_key(name) || self.declared.contains(name)
    }

    /// Names of all variables that have a value.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.variables.keys().map(String::as_str)
    }

    pub(crate) fn set(&mut self, name: String, value: String) {
        self.variables.insert(name, value);
    }

    /// ARG: the value that the build was given, else the default, else the one above the first FROM.
    pub(crate) fn declare(&mut self, argument: &Argument, place: &Place) -> Result<(), Diagnostic> {
        let name = &argument.name;
        let value = match (self.outside.given.get(name), &argument.default) {
            (Some(given), _) => Some(given.clone()),
            (None, Some(default)) => Some(default.expand(self)?),
            (None, None) => self.outside.globals.get(name).cloned(),
        };
        self.declared.insert(name.clone());
        if let Some(value) = value {
            self.take(value.len()).map_err(|reason| place.error(reason))?;
            self.set(name.clone(), value);
        }
        Ok(())
    }

    fn lookup(&self) -> impl FnMut(&str) -> Option<String> {
        move |name: &str| self.get(name).map(str::to_owned)
    }

    /// A text with the values of its variables, as one word.
    pub(crate) fn word(&self, text: &str, style: Style) -> Result<String, String> {
        let mut word = shell::word(text, style, &self.outside.effort, &mut self.lookup())?;
        // It has grown piece by piece, and may be kept.
        word.shrink_to_fit();
        self.take(word.len())?;
        Ok(word)
    }

    /// The same, split into words.
    pub(crate) fn words(&self, text: &str, style: Style) -> Result<Vec<String>, String> {
        let words = shell::words(text, style, &self.outside.effort, &mut self.lookup())?;
        self.take(words.iter().map(String::len).sum())?;
        Ok(words)
    }

    /// Counts work that is about to be done, as that of reading so many characters.
    pub(crate) fn spend(&self, characters: usize) -> Result<(), String> {
        self.outside.effort.spend(characters)
    }

    /// Counts what is kept of a stage.
    pub(crate) fn take(&self, bytes: usize) -> Result<(), String> {
        let left = &self.outside.room.0;
        let take = |left: usize| left.checked_sub(bytes);
        let taken = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
        taken.map(drop).map_err(|_| {
            let most = ROOM >> 20;
            format!("the variables and settings of all stages are larger than {most} MiB together")
        })
    }

    /// Bytes that its variables take, roughly.
    pub(crate) fn size(&self) -> usize {
        self.variables.iter().map(|(name, value)| name.len() + value.len() + ENTRY).sum()
    }
}
