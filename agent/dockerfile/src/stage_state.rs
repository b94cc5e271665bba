//! What a stage's instructions make of its variables and of its image's settings, one after the other (BuildKit's
//! `dockerfile2llb/convert.go`).

use serde_json::{Map, Value, json};

use crate::diagnostic::{Diagnostic, Errors, Place, shortened};
use crate::expose::exposed_ports;
use crate::heredoc::Marker;
use crate::mount::Mount;
use crate::path::join;
use crate::variable_scope::Scope;
use crate::{Command, HealthCheck, Instruction, Kind, Pair, Run, Stage};

/// How an image's containers are run, in Docker's form: the `config` of its configuration.
pub type RunConfig = Map<String, Value>;

/// What every image has that says nothing else.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const SHELL: [&str; 2] = ["/bin/sh", "-c"];
/// Where BuildKit puts heredocs that are programs.
const SCRIPTS: &str = "/dev/pipes";
/// The work of exposing one, in characters: all ports there are can be exposed some thirty times.
const A_PORT: usize = 32;

/// A stage at one of its instructions.
#[derive(Debug, Clone)]
pub struct StageState {
    scope: Scope,
    config: RunConfig,
    author: Option<String>,
    /// The stage itself has said CMD, so that its ENTRYPOINT leaves it.
    has_command: bool,
}

/// What a RUN starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// A file that it needs.
    pub script: Option<Script>,
}

/// A heredoc that begins with `#!`: a program for one RUN, which must not stay in the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    /// Where it is to be, with mode 0755.
    pub path: String,
    /// All of it.
    pub content: String,
}

impl StageState {
    /// At the beginning of a stage whose base is an image with such a `config`; that of `scratch` is empty.
    #[must_use]
    pub fn new(globals: &Scope, mut config: RunConfig) -> Self {
        if config.is_empty() {
            set(&mut config, "WorkingDir", "/");
        }
        let mut environment = texts(&config, "Env");
        if !environment.iter().any(|entry| entry.starts_with("PATH=")) {
            environment.push(PATH.to_owned());
            set(&mut config, "Env", environment);
        }
        Self::bare(globals, config)
    }

    /// The same, but the `config` stays as it is until an instruction changes it.
    pub(crate) fn bare(globals: &Scope, config: RunConfig) -> Self {
        let scope = globals.of_stage(&texts(&config, "Env"));
        Self { scope, config, author: None, has_command: false }
    }

    /// At the beginning of a stage whose base is the stage that has come this far: it has its arguments, too.
    #[must_use]
    pub fn inherit(&self) -> Self {
        Self { has_command: false, ..self.clone() }
    }

    /// Counts what a stage has begun with, which is its own copy. `further`: bytes that whoever builds keeps with that.
    ///
    /// # Errors
    /// All stages of the build have too much together.
    pub fn count(&self, further: usize, place: &Place) -> Result<(), Diagnostic> {
        let config = serde_json::to_string(&self.config).map_or(0, |text| text.len());
        let taken = self.scope.take(self.scope.size() + config + further);
        taken.map_err(|reason| place.error(reason))
    }

    /// Takes the instructions that the base has put off by ONBUILD. They come before the stage's own.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn take_triggers(&mut self, stage: &Stage) -> Result<Vec<Instruction>, Errors> {
        let triggers = texts(&self.config, "OnBuild");
        self.config.remove("OnBuild");
        let name = format!("ONBUILD of {}", shortened(stage.base.raw()));
        triggers.iter().map(|trigger| Instruction::alone(&name, trigger)).collect()
    }

    /// The variables.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// How the image is run.
    #[must_use]
    pub fn config(&self) -> &RunConfig {
        &self.config
    }

    /// By MAINTAINER: the `author` of the image's configuration.
    #[must_use]
    pub fn author(&self) -> Option<&str> {
        self.author.as_deref()
    }

    /// Where commands run and relative paths begin.
    #[must_use]
    pub fn working_dir(&self) -> &str {
        let folder = self.config.get("WorkingDir").and_then(Value::as_str).unwrap_or_default();
        if folder.is_empty() { "/" } else { folder }
    }

    /// What a RUN starts here.
    #[must_use]
    pub fn process(&self, run: &Run) -> Process {
        let line = match &run.command {
            Command::Exec(args) => return Process { args: args.clone(), script: None },
            Command::Shell(line) => line,
        };
        let line = match &run.heredocs[..] {
            [] => line.clone(),
            // The heredoc is all that there is to run, so it needs no shell that knows them.
            [heredoc] if Marker::read(line).is_some() => {
                let content = heredoc.content();
                if content.starts_with("#!") {
                    let path = format!("{SCRIPTS}/{}", heredoc.name);
                    let script = Some(Script { path: path.clone(), content });
                    return Process { args: vec![path], script };
                }
                content
            }
            heredocs => {
                let lines = heredocs.iter().map(|one| format!("\n{}{}", one.lines, one.name));
                line.clone() + &lines.collect::<String>()
            }
        };
        Process { args: self.in_shell(&line), script: None }
    }

    /// What a RUN finds besides the image.
    ///
    /// # Errors
    /// A `--mount` that is wrong with the values of its variables.
    pub fn mounts(&self, run: &Run) -> Result<Vec<Mount>, Diagnostic> {
        let folder = self.working_dir();
        run.mounts.iter().map(|mount| mount.resolve(&self.scope, folder)).collect()
    }

    /// Follows an instruction. RUN, COPY and ADD change neither variables nor settings.
    ///
    /// # Errors
    /// What is wrong with it, now that its variables have values.
    pub fn apply(&mut self, instruction: &Instruction) -> Result<(), Diagnostic> {
        let (scope, config) = (&self.scope, &mut self.config);
        match &instruction.kind {
            Kind::Add(_) | Kind::Copy(_) | Kind::Run(_) => {}
            Kind::Arg(arguments) => {
                for argument in arguments {
                    self.scope.declare(argument, &instruction.place)?;
                }
            }
            Kind::Cmd(command) => {
                let command = self.command(command);
                self.set_list("Cmd", command);
                self.has_command = true;
            }
            Kind::Entrypoint(command) => {
                let command = self.command(command);
                self.set_list("Entrypoint", command);
                // The base's command was for the base's entrypoint.
                if !self.has_command {
                    self.config.remove("Cmd");
                }
            }
            Kind::Env(pairs) => {
                for (name, value) in expanded(pairs, scope)? {
                    let set = self.set_variable(name, value);
                    set.map_err(|reason| instruction.place.error(reason))?;
                }
            }
            Kind::Expose(texts) => {
                for text in texts {
                    for ports in text.words(scope)? {
                        let ports = exposed_ports(&ports).ok_or_else(|| {
                            let want = "PORT[/tcp|udp|sctp], such as 8080/tcp";
                            text.place().error(format!("{:?} is not {want}", shortened(&ports)))
                        })?;
                        let spent = scope.spend(ports.len() * A_PORT);
                        spent.map_err(|reason| text.place().error(reason))?;
                        let all = object(config, "ExposedPorts");
                        all.extend(ports.into_iter().map(|port| (port, json!({}))));
                    }
                }
            }
            Kind::HealthCheck(check) => set(config, "Healthcheck", health_check(check)),
            Kind::Label(pairs) => {
                let pairs = expanded(pairs, scope)?.into_iter();
                object(config, "Labels").extend(pairs.map(|(name, value)| (name, value.into())));
            }
            Kind::Maintainer(author) => self.author = Some(author.clone()),
            Kind::OnBuild(trigger) => {
                list(config, "OnBuild").push(trigger.clone().into());
            }
            Kind::Shell(shell) => set(config, "Shell", shell.clone()),
            Kind::StopSignal(text) => {
                let name = text.expand(scope)?;
                if shoal_proto::spec::signal::parse(&name).is_none() {
                    let message = format!("{:?} is no signal, such as SIGINT", shortened(&name));
                    return Err(text.place().error(message));
                }
                set(config, "StopSignal", name);
            }
            Kind::User(text) => set(config, "User", text.expand(scope)?),
            Kind::Volume(paths) => {
                for text in paths {
                    let path = text.expand(scope)?;
                    if path.trim().is_empty() {
                        return Err(text.place().error("a volume needs a path"));
                    }
                    object(config, "Volumes").insert(path, json!({}));
                }
            }
            Kind::Workdir(text) => {
                let path = join(self.working_dir(), &text.expand(&self.scope)?);
                set(&mut self.config, "WorkingDir", path);
            }
        }
        Ok(())
    }

    fn set_variable(&mut self, name: String, value: String) -> Result<(), String> {
        let all = list(&mut self.config, "Env");
        if self.scope.get(&name).is_some() {
            self.scope.spend(all.len())?;
        }
        let is_it = |entry: &&mut Value| {
            let rest = entry.as_str().and_then(|entry| entry.strip_prefix(&name[..]));
            rest.is_some_and(|rest| rest.starts_with('='))
        };
        // What the scope doesn't know is not in the list either.
        let old = self.scope.get(&name).and_then(|_| all.iter_mut().find(is_it));
        let entry = format!("{name}={value}").into();
        match old {
            Some(old) => *old = entry,
            None => all.push(entry),
        }
        self.scope.set(name, value);
        Ok(())
    }

    /// An empty list is as good as none.
    fn set_list(&mut self, name: &str, list: Vec<String>) {
        if list.is_empty() {
            self.config.remove(name);
        } else {
            set(&mut self.config, name, list);
        }
    }

    fn command(&self, command: &Command) -> Vec<String> {
        match command {
            Command::Exec(list) => list.clone(),
            Command::Shell(line) => self.in_shell(line),
        }
    }

    fn in_shell(&self, line: &str) -> Vec<String> {
        let mut args = texts(&self.config, "Shell");
        if args.is_empty() {
            args = SHELL.map(str::to_owned).to_vec();
        }
        args.push(line.to_owned());
        args
    }
}

/// Both sides with the values that variables have before the instruction.
fn expanded(pairs: &[Pair], scope: &Scope) -> Result<Vec<(String, String)>, Diagnostic> {
    pairs.iter().map(|pair| Ok((pair.name.expand(scope)?, pair.value.expand(scope)?))).collect()
}

/// Times are in nanoseconds; what is zero is left out.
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

/// A list of texts; empty when there is none.
pub(crate) fn texts(config: &RunConfig, name: &str) -> Vec<String> {
    let list = config.get(name).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn list<'a>(config: &'a mut RunConfig, name: &str) -> &'a mut Vec<Value> {
    let value = config.entry(name).or_insert(Value::Null);
    if !value.is_array() {
        *value = json!([]);
    }
    match value {
        Value::Array(list) => list,
        _ => unreachable!("it has just been made one"),
    }
}

fn object<'a>(config: &'a mut RunConfig, name: &str) -> &'a mut Map<String, Value> {
    let value = config.entry(name).or_insert(Value::Null);
    if !value.is_object() {
        *value = json!({});
    }
    match value {
        Value::Object(object) => object,
        _ => unreachable!("it has just been made one"),
    }
}

#[cfg(test)]
mod tests;
