//! Evaluates the `${…}` expressions of a manifest.
//!
//! Each variable is evaluated at most once, so all its uses get the same password. The result of an
//! expression is never evaluated again, so a user's value stays as it is.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::RenderTemplateRequest;

use super::generators::Generators;
use super::manifest::Manifest;
use super::{Entropy, TemplateError};
use crate::interpolate::{MAX_DEPTH, name_length, substitute};

/// Maximum size in bytes of all evaluated text. Variables can multiply each other.
const MAX_TOTAL_BYTES: usize = 2 << 20;
/// The variable in which Dokploy supplies the name of the stack.
pub(super) const STACK_VARIABLE: &str = "APP_NAME";

/// The section of the manifest that defines a name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Variables,
    Env,
}

/// The treatment of an expression that names neither a variable nor a function.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unknown {
    /// It belongs to the file's own language, such as a shell's.
    Keep,
    /// It refers to another entry of `.env`.
    Interpolate,
}

/// The state of one evaluation.
pub(super) struct Values<'a> {
    manifest: &'a Manifest,
    request: &'a RenderTemplateRequest,
    known: BTreeMap<(Section, String), String>,
    /// The names that are being evaluated. In its own definition, `password` means the function.
    active: BTreeSet<(Section, String)>,
    total_bytes: usize,
    pub(super) generators: Generators,
    pub(super) uses_domain: bool,
    pub(super) uses_email: bool,
}

impl<'a> Values<'a> {
    pub(super) fn new(
        manifest: &'a Manifest,
        request: &'a RenderTemplateRequest,
        entropy: &Entropy,
    ) -> Self {
        let mut values = Self {
            manifest,
            request,
            known: BTreeMap::new(),
            active: BTreeSet::new(),
            total_bytes: 0,
            generators: Generators::new(entropy),
            uses_domain: false,
            uses_email: false,
        };

        for (name, value) in &request.variables {
            values.known.insert((Section::Env, name.clone()), value.clone());

            // A replaced password must also change in the URLs and files that contain it.
            let definition = manifest.env.get(name).map_or("", String::as_str);
            let variable = definition.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
            if let Some(variable) = variable.filter(|name| manifest.variables.contains_key(*name)) {
                values.known.insert((Section::Variables, variable.to_owned()), value.clone());
            }
        }
        values
    }

    /// Gives a variable a value in place of its definition, unless the user has done so.
    pub(super) fn preset(&mut self, variable: &str, value: String) {
        self.known.entry((Section::Variables, variable.to_owned())).or_insert(value);
    }

    /// Returns the user's domain.
    pub(super) fn domain(&mut self) -> Result<String, TemplateError> {
        self.uses_domain = true;
        self.require(&self.request.domain, "a domain, such as app.example.com")
    }

    /// Returns the value of an entry of `.env`, if the manifest or the user defines it.
    pub(super) fn env(&mut self, name: &str) -> Result<Option<String>, TemplateError> {
        self.look_up(Section::Env, name)
    }

    /// Evaluates the expressions in `text`, and keeps those that the manifest does not define.
    pub(super) fn expand(&mut self, text: &str) -> Result<String, TemplateError> {
        self.expand_with(text, Unknown::Keep)
    }

    fn expand_with(&mut self, text: &str, unknown: Unknown) -> Result<String, TemplateError> {
        let mut out = String::new();
        let mut rest = text;
        while let Some((before, expression, after)) = next_expression(rest) {
            let value = self.evaluate(expression, unknown)?;
            self.charge(before.len() + value.len())?;
            out.extend([before, value.as_str()]);
            rest = after;
        }

        self.charge(rest.len())?;
        Ok(out + rest)
    }

    fn evaluate(&mut self, expression: &str, unknown: Unknown) -> Result<String, TemplateError> {
        if let Some(value) = self.look_up(Section::Variables, expression)? {
            return Ok(value);
        }
        if let Some(value) = self.call(expression)? {
            return Ok(value);
        }

        let written = format!("${{{expression}}}");
        if unknown == Unknown::Keep {
            return Ok(written);
        }
        let name = &expression[..name_length(expression)];
        let value = self.env(name)?;
        self.charge(value.as_deref().map_or(0, str::len))?;
        let lookup = |wanted: &str| value.clone().filter(|_| wanted == name);
        Ok(substitute(&written, &lookup, &mut Vec::new()).unwrap_or(written))
    }

    fn look_up(&mut self, section: Section, name: &str) -> Result<Option<String>, TemplateError> {
        let key = (section, name.to_owned());
        if let Some(value) = self.known.get(&key) {
            return Ok(Some(value.clone()));
        }

        let manifest = self.manifest;
        let definition = match section {
            Section::Variables => manifest.variables.get(name),
            Section::Env => manifest.env.get(name),
        };
        let Some(definition) = definition.filter(|_| !self.active.contains(&key)) else {
            return Ok(None);
        };
        if self.active.len() == MAX_DEPTH {
            let reason = format!("the variables are nested more than {MAX_DEPTH} levels deep");
            return Err(TemplateError::unavailable(reason));
        }

        self.active.insert(key.clone());
        let value = self.expand_with(definition, Unknown::Interpolate)?;
        self.active.remove(&key);
        self.known.insert(key, value.clone());
        Ok(Some(value))
    }

    /// Evaluates `FUNCTION[:ARGUMENT]`. Returns `None` if there is no such function.
    fn call(&mut self, expression: &str) -> Result<Option<String>, TemplateError> {
        let (name, argument) = match expression.split_once(':') {
            // `${password:-secret}` is the syntax of a shell.
            Some((_, argument)) if argument.starts_with(['-', '?', '+', '=']) => return Ok(None),
            Some((name, argument)) => (name, Some(argument)),
            None => (expression, None),
        };

        match (name, argument) {
            ("domain", None) => self.domain().map(Some),
            ("email", None) => {
                self.uses_email = true;
                self.require(&self.request.email, "an email address").map(Some)
            }
            (STACK_VARIABLE, None) => Ok(Some(self.request.stack.clone())),
            ("jwt", Some(names)) if name_length(names) > 0 => self.token(names).map(Some),
            _ => self.generators.call(name, argument),
        }
    }

    /// Returns a token for `SECRET[:PAYLOAD]`, which are the names of variables.
    fn token(&mut self, names: &str) -> Result<String, TemplateError> {
        let (secret, payload) = names.split_once(':').unwrap_or((names, ""));
        let secret = match self.look_up(Section::Variables, secret)? {
            Some(secret) => secret,
            // The token is only used as a random text.
            None => self.generators.call("base64", None)?.unwrap_or_default(),
        };
        self.charge(secret.len())?;

        let payload = self.look_up(Section::Variables, payload)?;
        self.charge(payload.as_deref().map_or(0, str::len))?;
        self.generators.token(&secret, payload.as_deref().unwrap_or("{}"))
    }

    fn require(&self, value: &str, what: &str) -> Result<String, TemplateError> {
        if value.is_empty() {
            let template = &self.request.template;
            return Err(TemplateError::Request(format!("template {template} needs {what}")));
        }
        Ok(value.to_owned())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), TemplateError> {
        self.total_bytes += bytes;
        if self.total_bytes > MAX_TOTAL_BYTES {
            let reason = format!("the values expand to more than {} MiB", MAX_TOTAL_BYTES >> 20);
            return Err(TemplateError::unavailable(reason));
        }
        Ok(())
    }
}

/// Splits `text` into what precedes its first `${…}`, the expression, and what follows it.
pub(super) fn next_expression(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("${")?;
    let (expression, after) = rest.split_once('}')?;
    Some((before, expression, after))
}
