//! Tracks the variables visible to an instruction (Dockerfile reference, "ARG", "ENV").

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::diagnostic::{Diagnostic, SourceLocation};
use crate::expansion_limit::{ExpansionBudget, LimitError};
use crate::memory_budget::{ENTRY_OVERHEAD, MemoryBudget, STRING_OVERHEAD, text_bytes};
use crate::shell::{self, ExpansionError, LexOptions};
use crate::{Argument, Instruction, Kind};

/// Predefined proxy arguments, matched case-insensitively. RUN receives them without an ARG, and
/// they are not recorded in the image or the cache.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

/// The ENV and ARG variables at one point in a Dockerfile. The latest assignment wins, as in
/// BuildKit.
#[derive(Debug, Clone, Default)]
pub struct Scope {
    variables: BTreeMap<String, String>,
    /// Names declared by ARG, with or without a value.
    declared: BTreeSet<String>,
    shared: Arc<SharedState>,
    memory: MemoryBudget,
}

/// Argument values and limits shared by all scopes of a build.
#[derive(Debug, Clone, Default)]
struct SharedState {
    /// Values passed with `--build-arg`.
    build_args: BTreeMap<String, String>,
    /// The predefined platform arguments and the ARGs before the first FROM.
    globals: BTreeMap<String, String>,
    budget: ExpansionBudget,
}

impl Scope {
    /// Creates the scope at the top of the file, which contains only the predefined arguments.
    pub(crate) fn initial(
        supplied: &BTreeMap<String, String>,
        predefined: BTreeMap<String, String>,
        memory: MemoryBudget,
    ) -> Self {
        let with_override = |(name, value): (String, String)| {
            let value = supplied.get(&name).cloned().unwrap_or(value);
            (name, value)
        };
        let shared = SharedState { build_args: supplied.clone(), ..SharedState::default() };
        let variables = predefined.into_iter().map(with_override).collect();
        Self { variables, declared: BTreeSet::new(), shared: Arc::new(shared), memory }
    }

    /// Makes the current variables the global arguments that stages can import with ARG.
    pub(crate) fn into_global(mut self) -> Result<Self, LimitError> {
        self.reserve(self.size())?;
        let globals = self.variables.clone();
        self.shared = Arc::new(SharedState { globals, ..SharedState::clone(&self.shared) });
        Ok(self)
    }

    /// Returns global arguments whose stages leave this scope's memory budget unchanged. Those
    /// stages must be dropped before the build starts.
    pub(crate) fn for_dry_run(&self) -> Self {
        Self { memory: self.memory.fork(), ..self.for_stage(&[]) }
    }

    /// Creates a stage scope from the base image's `NAME=VALUE` environment entries.
    pub(crate) fn for_stage(&self, environment: &[String]) -> Self {
        let pairs = environment.iter().map(|entry| entry.split_once('=').unwrap_or((entry, "")));
        Self {
            variables: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            declared: BTreeSet::new(),
            shared: Arc::clone(&self.shared),
            memory: self.memory.clone(),
        }
    }

    /// Returns the value of a variable, or `None` if it is unset.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// Returns the environment for RUN as `NAME=VALUE` entries sorted by name. The caller must add
    /// [`Scope::proxies`].
    #[must_use]
    pub fn environment(&self) -> Vec<String> {
        self.variables.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Returns the proxy build arguments as environment entries for RUN, in both upper and lower
    /// case. They must not be part of a step's cache key.
    #[must_use]
    pub fn proxies(&self) -> Vec<String> {
        let is_proxy = |name: &str| PROXIES.iter().any(|proxy| name.eq_ignore_ascii_case(proxy));
        let supplied = self.shared.build_args.iter().filter(|(name, _)| is_proxy(name));
        let cases: BTreeMap<String, &String> = supplied
            .flat_map(|(name, value)| {
                [name.to_ascii_uppercase(), name.to_ascii_lowercase()].map(|name| (name, value))
            })
            .collect();
        let unset = cases.iter().filter(|(name, _)| !self.variables.contains_key(*name));
        unset.map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Returns the variables that belong in the cache key of `instruction`: all variables for RUN,
    /// and only the referenced variables otherwise.
    #[must_use]
    pub fn used(&self, instruction: &Instruction) -> BTreeMap<String, String> {
        if matches!(instruction.kind, Kind::Run(_)) {
            return self.variables.clone();
        }
        let names = instruction.kind.variables().into_iter().flat_map(|(_, names)| names);
        names.filter_map(|name| Some((name.clone(), self.get(&name)?.to_owned()))).collect()
    }

    /// Returns whether the variable is set or has been declared without a value.
    pub(crate) fn is_declared(&self, name: &str) -> bool {
        self.variables.contains_key(name) || self.declared.contains(name)
    }

    /// Returns the names of all variables that have a value.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.variables.keys().map(String::as_str)
    }

    pub(crate) fn set(&mut self, name: String, value: String) {
        self.variables.insert(name, value);
    }

    /// Declares an ARG. Its value comes from `--build-arg`, its default or the global ARG, in that
    /// order.
    pub(crate) fn declare(
        &mut self,
        argument: &Argument,
        location: &SourceLocation,
    ) -> Result<(), Diagnostic> {
        let name = &argument.name;
        let reserve =
            |bytes| self.reserve(bytes).map_err(|reason| location.error(reason.to_string()));
        let copy = |value: &String| reserve(text_bytes(value)).map(|()| value.clone());
        // The name is stored in both `declared` and `variables`.
        reserve(2 * (ENTRY_OVERHEAD + name.len()))?;

        let value = match (self.shared.build_args.get(name), &argument.default) {
            (Some(supplied), _) => Some(copy(supplied)?),
            (None, Some(default)) => Some(default.expand(self)?),
            (None, None) => self.shared.globals.get(name).map(copy).transpose()?,
        };
        self.declared.insert(name.clone());
        if let Some(value) = value {
            self.set(name.clone(), value);
        }
        Ok(())
    }

    fn lookup(&self) -> impl FnMut(&str) -> Option<String> {
        move |name: &str| self.get(name).map(str::to_owned)
    }

    /// Expands `text` without word splitting.
    pub(crate) fn word(&self, text: &str, style: LexOptions) -> Result<String, ExpansionError> {
        let mut word = shell::word(text, style, &self.shared.budget, &mut self.lookup())?;
        // The string may be stored, so release its spare capacity.
        word.shrink_to_fit();
        self.reserve(STRING_OVERHEAD + text_bytes(&word))?;
        Ok(word)
    }

    /// Expands `text` and splits the result into words.
    pub(crate) fn words(
        &self,
        text: &str,
        style: LexOptions,
    ) -> Result<Vec<String>, ExpansionError> {
        let words = shell::words(text, style, &self.shared.budget, &mut self.lookup())?;
        self.reserve(words.iter().map(|word| STRING_OVERHEAD + word.len()).sum())?;
        Ok(words)
    }

    /// Charges upcoming work, measured in characters, against the expansion budget.
    pub(crate) fn spend(&self, characters: usize) -> Result<(), LimitError> {
        self.shared.budget.spend(characters)
    }

    /// Charges `bytes` against the memory budget shared by all stages.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), LimitError> {
        self.memory.reserve(bytes)
    }

    pub(crate) fn memory(&self) -> &MemoryBudget {
        &self.memory
    }

    /// Returns the approximate memory used by the variables, in bytes.
    pub(crate) fn size(&self) -> usize {
        let variables = self.variables.iter().map(|(name, value)| name.len() + text_bytes(value));
        let declared = self.declared.iter().map(String::len);
        variables.chain(declared).map(|bytes| bytes + ENTRY_OVERHEAD).sum()
    }
}
