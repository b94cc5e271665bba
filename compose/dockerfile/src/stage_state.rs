//! Applies a stage's instructions to its variables and image config (BuildKit's
//! `dockerfile2llb/convert.go`).

use serde_json::{Map, Value, json};

use crate::diagnostic::{Diagnostic, Errors, SourceLocation, truncated};
use crate::expansion_limit::LimitError;
use crate::expose::exposed_ports;
use crate::heredoc::Marker;
use crate::memory_budget::{ENTRY_OVERHEAD, json_bytes, json_object_bytes, text_bytes};
use crate::mount::Mount;
use crate::path::join;
use crate::variable_scope::Scope;
use crate::{Command, Expandable, HealthCheck, Instruction, Kind, Pair, Run, Stage};

/// The `config` object of a Docker image configuration, which holds the defaults for running
/// containers.
pub type RunConfig = Map<String, Value>;

/// The PATH used when the base image sets none.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const DEFAULT_SHELL: [&str; 2] = ["/bin/sh", "-c"];
/// Directory in which BuildKit mounts executable heredocs.
const SCRIPT_DIR: &str = "/dev/pipes";
/// Expansion budget charged per exposed port. Allows the full port range to be exposed about 30
/// times.
const PORT_COST: usize = 32;
/// Maximum length of the working directory: `PATH_MAX` without the final NUL.
const MAX_PATH_BYTES: usize = 4095;

/// The variables and image config of a stage at a given instruction.
#[derive(Debug, Clone)]
pub struct StageState {
    scope: Scope,
    config: RunConfig,
    author: Option<String>,
    /// Whether CMD was set in this stage. If so, ENTRYPOINT does not reset it.
    has_command: bool,
}

/// The process that a RUN instruction starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// A script to mount before starting the process.
    pub script: Option<Script>,
}

/// A heredoc that starts with `#!`. It is executed by a single RUN and must not remain in the
/// image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    /// The path in the container. The file must have mode 0755.
    pub path: String,
    /// The script contents.
    pub content: String,
}

impl StageState {
    /// Creates the initial state of a stage from its base image config. Pass an empty config for
    /// `scratch`.
    #[must_use]
    pub fn new(globals: &Scope, mut config: RunConfig) -> Self {
        if config.is_empty() {
            set(&mut config, "WorkingDir", "/");
        }
        let mut environment = string_list(&config, "Env");
        if !environment.iter().any(|entry| entry.starts_with("PATH=")) {
            environment.push(DEFAULT_PATH.to_owned());
            set(&mut config, "Env", environment);
        }
        Self::without_defaults(globals, config)
    }

    /// Creates a state from `config` without adding a default PATH or working directory.
    pub(crate) fn without_defaults(globals: &Scope, config: RunConfig) -> Self {
        let scope = globals.for_stage(&string_list(&config, "Env"));
        Self { scope, config, author: None, has_command: false }
    }

    /// Creates the initial state of a stage based on this stage. Build arguments are inherited too.
    ///
    /// # Errors
    ///
    /// Returns an error if the copy would exceed the memory budget shared by all stages.
    pub fn inherit(&self, stage: &Stage) -> Result<Self, Diagnostic> {
        // Charge the memory budget for the copy.
        self.count(0, &stage.location)?;
        Ok(Self { has_command: false, ..self.clone() })
    }

    /// Charges one copy of this state against the build's memory budget. Call this after
    /// [`StageState::new`] and before cloning. `extra_bytes` is the number of additional bytes that
    /// the caller stores with the copy.
    ///
    /// # Errors
    ///
    /// Returns an error if the budget shared by all stages is exceeded.
    pub fn count(&self, extra_bytes: usize, location: &SourceLocation) -> Result<(), Diagnostic> {
        let author = self.author().map_or(0, str::len);
        let bytes = self.scope.size() + json_object_bytes(&self.config) + author;
        self.reserve(bytes + extra_bytes, location)
    }

    /// Charges `bytes` that the caller is about to allocate against the build's memory budget.
    ///
    /// # Errors
    ///
    /// Returns an error if the budget shared by all stages is exceeded.
    pub fn reserve(&self, bytes: usize, location: &SourceLocation) -> Result<(), Diagnostic> {
        self.scope.reserve(bytes).map_err(|reason| location.error(reason.to_string()))
    }

    /// Removes the base's ONBUILD triggers from the config and parses them. They must run before
    /// the stage's instructions.
    ///
    /// # Errors
    ///
    /// Returns an error if a trigger is not a valid instruction.
    pub fn take_triggers(&mut self, stage: &Stage) -> Result<Vec<Instruction>, Errors> {
        let triggers = string_list(&self.config, "OnBuild");
        self.config.remove("OnBuild");
        let name = format!("ONBUILD of {}", truncated(stage.base.raw()));
        let memory = self.scope.memory();
        triggers.iter().map(|trigger| Instruction::parse_single(&name, trigger, memory)).collect()
    }

    /// Returns the current variables.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns the current image config.
    #[must_use]
    pub fn config(&self) -> &RunConfig {
        &self.config
    }

    /// Returns the image author set by MAINTAINER.
    #[must_use]
    pub fn author(&self) -> Option<&str> {
        self.author.as_deref()
    }

    /// Returns the working directory, which defaults to `/`.
    #[must_use]
    pub fn working_dir(&self) -> &str {
        let dir = self.config.get("WorkingDir").and_then(Value::as_str).unwrap_or_default();
        if dir.is_empty() { "/" } else { dir }
    }

    /// Returns the process to start for `run`, using the current SHELL.
    #[must_use]
    pub fn process(&self, run: &Run) -> Process {
        let line = match &run.command {
            Command::Exec(args) => return Process { args: args.clone(), script: None },
            Command::Shell(line) => line,
        };
        let line = match &run.heredocs[..] {
            [] => line.clone(),
            // A lone heredoc is the script itself, so the shell does not need heredoc support.
            [heredoc] if Marker::parse(line).is_some() => {
                let content = heredoc.content();
                if content.starts_with("#!") {
                    let path = format!("{SCRIPT_DIR}/{}", heredoc.name);
                    let script = Some(Script { path: path.clone(), content });
                    return Process { args: vec![path], script };
                }
                content
            }
            // Otherwise the shell reads the heredocs, so each is appended with its closing
            // delimiter.
            heredocs => {
                let lines =
                    heredocs.iter().map(|heredoc| format!("\n{}{}", heredoc.lines, heredoc.name));
                line.clone() + &lines.collect::<String>()
            }
        };
        Process { args: self.in_shell(&line), script: None }
    }

    /// Resolves the mounts of `run`.
    ///
    /// # Errors
    ///
    /// Returns an error if a `--mount` is invalid after variable expansion.
    pub fn mounts(&self, run: &Run) -> Result<Vec<Mount>, Diagnostic> {
        let dir = self.working_dir();
        run.mounts.iter().map(|mount| mount.resolve(&self.scope, dir)).collect()
    }

    /// Applies an instruction to the variables and image config. RUN, COPY and ADD change neither.
    ///
    /// # Errors
    ///
    /// Returns an error if variable expansion fails or produces an invalid value.
    pub fn apply(&mut self, instruction: &Instruction) -> Result<(), Diagnostic> {
        let scope = &self.scope;
        let config = &mut self.config;
        match &instruction.kind {
            Kind::Add(_) | Kind::Copy(_) | Kind::Run(_) => {}
            Kind::Arg(arguments) => {
                for argument in arguments {
                    self.scope.declare(argument, &instruction.location)?;
                }
            }
            Kind::Cmd(command) => {
                let command = self.command_args(command, &instruction.location)?;
                self.set_list("Cmd", command);
                self.has_command = true;
            }
            Kind::Entrypoint(command) => {
                let command = self.command_args(command, &instruction.location)?;
                self.set_list("Entrypoint", command);
                // An inherited CMD was meant for the inherited entrypoint, so reset it.
                if !self.has_command {
                    self.config.remove("Cmd");
                }
            }
            Kind::Env(pairs) => {
                for (name, value) in expanded(pairs, scope)? {
                    let set = self.set_variable(name, value);
                    set.map_err(|reason| instruction.location.error(reason.to_string()))?;
                }
            }
            Kind::Expose(texts) => {
                for text in texts {
                    expose_words(text, config, scope)?;
                }
            }
            Kind::HealthCheck(check) => set(config, "Healthcheck", health_check(check)),
            Kind::Label(pairs) => {
                let pairs = expanded(pairs, scope)?.into_iter();
                get_or_insert_object(config, "Labels")
                    .extend(pairs.map(|(name, value)| (name, value.into())));
            }
            Kind::Maintainer(author) => self.author = Some(author.clone()),
            Kind::OnBuild(trigger) => {
                get_or_insert_list(config, "OnBuild").push(trigger.clone().into());
            }
            Kind::Shell(shell) => set(config, "Shell", shell.clone()),
            Kind::StopSignal(text) => set(config, "StopSignal", stop_signal(text, scope)?),
            Kind::User(text) => set(config, "User", text.expand(scope)?),
            Kind::Volume(paths) => {
                for text in paths {
                    get_or_insert_object(config, "Volumes")
                        .insert(volume_path(text, scope)?, json!({}));
                }
            }
            Kind::Workdir(text) => self.set_working_dir(text)?,
        }
        Ok(())
    }

    fn set_working_dir(&mut self, text: &Expandable) -> Result<(), Diagnostic> {
        let path = join(self.working_dir(), &text.expand(&self.scope)?);
        if path.len() > MAX_PATH_BYTES {
            let message = format!("path is longer than {MAX_PATH_BYTES} bytes");
            return Err(text.location().error(message));
        }
        set(&mut self.config, "WorkingDir", path);
        Ok(())
    }

    /// Sets an ENV variable in both the scope and the image config.
    fn set_variable(&mut self, name: String, value: String) -> Result<(), LimitError> {
        // Expanding the pair has charged the scope's copy, but not the config's.
        self.scope.reserve(text_bytes(&name) + text_bytes(&value))?;

        let environment = get_or_insert_list(&mut self.config, "Env");
        let is_in_scope = self.scope.get(&name).is_some();
        if is_in_scope {
            // Charge the expansion budget for the linear search below.
            self.scope.spend(environment.len())?;
        }

        let has_name = |entry: &&mut Value| {
            let rest = entry.as_str().and_then(|entry| entry.strip_prefix(&name[..]));
            rest.is_some_and(|rest| rest.starts_with('='))
        };
        // A variable that is not in scope cannot be in `Env`, so skip the search.
        let old = if is_in_scope { environment.iter_mut().find(has_name) } else { None };
        let entry = format!("{name}={value}").into();
        match old {
            Some(old) => *old = entry,
            None => environment.push(entry),
        }
        self.scope.set(name, value);
        Ok(())
    }

    /// Sets a list in the config, or removes the key if `list` is empty.
    fn set_list(&mut self, name: &str, list: Vec<String>) {
        if list.is_empty() {
            self.config.remove(name);
        } else {
            set(&mut self.config, name, list);
        }
    }

    /// Returns the arguments for CMD or ENTRYPOINT. The shell form copies the SHELL, which is
    /// charged against the memory budget.
    fn command_args(
        &self,
        command: &Command,
        location: &SourceLocation,
    ) -> Result<Vec<String>, Diagnostic> {
        match command {
            Command::Exec(list) => Ok(list.clone()),
            Command::Shell(line) => {
                self.reserve(self.config.get("Shell").map_or(0, json_bytes), location)?;
                Ok(self.in_shell(line))
            }
        }
    }

    fn in_shell(&self, line: &str) -> Vec<String> {
        let mut args = string_list(&self.config, "Shell");
        if args.is_empty() {
            args = DEFAULT_SHELL.map(str::to_owned).to_vec();
        }
        args.push(line.to_owned());
        args
    }
}

fn stop_signal(text: &Expandable, scope: &Scope) -> Result<String, Diagnostic> {
    let name = text.expand(scope)?;
    if shoal_proto::spec::signal::parse(&name).is_none() {
        let message =
            format!("invalid signal {:?}: expected a signal such as SIGINT", truncated(&name));
        return Err(text.location().error(message));
    }
    Ok(name)
}

fn volume_path(text: &Expandable, scope: &Scope) -> Result<String, Diagnostic> {
    let path = text.expand(scope)?;
    if path.trim().is_empty() {
        return Err(text.location().error("VOLUME path must not be empty"));
    }
    Ok(path)
}

/// Exposes the ports that one argument of EXPOSE expands to.
fn expose_words(
    text: &Expandable,
    config: &mut RunConfig,
    scope: &Scope,
) -> Result<(), Diagnostic> {
    for word in text.words(scope)? {
        let Some(ports) = exposed_ports(&word) else {
            let expected = "PORT[/tcp|udp|sctp], such as 8080/tcp";
            let message = format!("invalid port {:?}: expected {expected}", truncated(&word));
            return Err(text.location().error(message));
        };
        expose(ports, config, scope).map_err(|reason| text.location().error(reason.to_string()))?;
    }
    Ok(())
}

/// Adds `ports` to the exposed ports of `config`.
fn expose(ports: Vec<String>, config: &mut RunConfig, scope: &Scope) -> Result<(), LimitError> {
    scope.spend(ports.len() * PORT_COST)?;
    let exposed = get_or_insert_object(config, "ExposedPorts");
    for port in ports {
        if !exposed.contains_key(&port) {
            scope.reserve(ENTRY_OVERHEAD + port.len())?;
            exposed.insert(port, json!({}));
        }
    }
    Ok(())
}

/// Expands keys and values using the variables as they were before the instruction.
fn expanded(pairs: &[Pair], scope: &Scope) -> Result<Vec<(String, String)>, Diagnostic> {
    pairs.iter().map(|pair| Ok((pair.name.expand(scope)?, pair.value.expand(scope)?))).collect()
}

/// Converts a health check to image config JSON. Durations are in nanoseconds, and zero values are
/// omitted.
fn health_check(check: &HealthCheck) -> Value {
    let test = match &check.test {
        None => vec!["NONE".to_owned()],
        Some(Command::Exec(list)) => [vec!["CMD".to_owned()], list.clone()].concat(),
        Some(Command::Shell(line)) => vec!["CMD-SHELL".to_owned(), line.clone()],
    };
    let times = [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ];
    let mut value = Map::from_iter([("Test".to_owned(), test.into())]);
    for (name, time) in times.into_iter().filter(|(_, time)| !time.is_zero()) {
        value.insert(name.to_owned(), u64::try_from(time.as_nanos()).unwrap_or(u64::MAX).into());
    }
    if check.retries > 0 {
        value.insert("Retries".to_owned(), check.retries.into());
    }
    value.into()
}

fn set(config: &mut RunConfig, name: &str, value: impl Into<Value>) {
    config.insert(name.to_owned(), value.into());
}

/// Returns the string array stored under `name`, or an empty list if it is absent.
fn string_list(config: &RunConfig, name: &str) -> Vec<String> {
    let list = config.get(name).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns the array stored under `name`, replacing anything else with an empty array.
fn get_or_insert_list<'a>(config: &'a mut RunConfig, name: &str) -> &'a mut Vec<Value> {
    let value = config.entry(name).or_insert(Value::Null);
    if !value.is_array() {
        *value = json!([]);
    }
    match value {
        Value::Array(list) => list,
        _ => unreachable!("value was just initialized"),
    }
}

/// Returns the object stored under `name`, replacing anything else with an empty object.
fn get_or_insert_object<'a>(config: &'a mut RunConfig, name: &str) -> &'a mut Map<String, Value> {
    let value = config.entry(name).or_insert(Value::Null);
    if !value.is_object() {
        *value = json!({});
    }
    match value {
        Value::Object(object) => object,
        _ => unreachable!("value was just initialized"),
    }
}

#[cfg(test)]
mod tests;
