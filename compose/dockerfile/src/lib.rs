//! A BuildKit-compatible Dockerfile parser and planner (Dockerfile reference; moby/buildkit,
//! `frontend/dockerfile`). The crate does no I/O: callers supply the source, build arguments and
//! base image configs.
//!
//! 1. [`Dockerfile::parse`] splits the file into stages. Values that may contain variables are
//!    [`Expandable`]s.
//! 2. [`Dockerfile::plan`] finds the stages that a target requires and resolves their bases.
//! 3. [`StageState`] applies a stage's instructions in order, tracking its variables ([`Scope`])
//!    and image config ([`RunConfig`]). The caller executes RUN, COPY and ADD using the current
//!    state.
//! 4. [`Dockerfile::check`] reports lint warnings under BuildKit's rule names.
//!
//! ```
//! use shoal_dockerfile::{Dockerfile, Kind, Origin, PlanOptions, RunConfig, StageState};
//!
//! let text = "FROM alpine AS a\nARG V=1\nRUN echo $V\nFROM scratch\nCOPY --from=a /v$V /\n";
//! let file = Dockerfile::parse("Dockerfile", text)?;
//! let plan = file.plan(&PlanOptions::default())?;
//! let mut built: Vec<Option<StageState>> = vec![None; file.stages.len()];
//! for &number in &plan.order {
//!     let stage = &file.stages[number];
//!     let mut state = match &plan.stages[number].base {
//!         Origin::Stage(base) => built[*base].as_ref().expect("base is built first").inherit(stage)?,
//!         _ => StageState::new(&plan.globals, RunConfig::new()), // the base image config
//!     };
//!     let triggers = state.take_triggers(stage)?; // ONBUILD triggers of the base
//!     for instruction in triggers.iter().chain(&stage.instructions) {
//!         match &instruction.kind {
//!             Kind::Run(run) => drop((state.process(run), state.mounts(run)?, state.scope().environment())),
//!             Kind::Copy(copy) => drop(copy.files.destination.expand(state.scope())?),
//!             _ => state.apply(instruction)?,
//!         }
//!     }
//!     built[number] = Some(state);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The `parse-dockerfile` crate is not used because it supports neither multiple heredocs nor
//! heredocs after other words, leaves ENV, LABEL, ARG and `--mount` unparsed, strips escapes that
//! variable expansion needs, and stops at the first error.

mod commit_changes;
mod diagnostic;
mod directive;
mod dockerignore;
mod encoding;
mod expandable_string;
mod expansion_limit;
mod expose;
mod flags;
mod glob;
mod heredoc;
mod instruction;
mod lint;
mod logical_line;
mod memory_budget;
mod mount;
mod parse;
mod path;
mod plan;
mod shell;
mod stage_state;
mod tokenize;
mod variable_scope;
mod variables;

pub use commit_changes::{ChangeError, apply_changes};
pub use diagnostic::{Diagnostic, Errors, SourceLocation};
pub use directive::is_dockerfile_frontend;
pub use dockerignore::{Ignore, Matches, Pattern, PatternError};
pub use encoding::decode;
pub use expandable_string::Expandable;
pub use expose::exposed_ports;
pub use heredoc::Heredoc;
pub use lint::Warning;
pub use memory_budget::{json_bytes, json_object_bytes};
pub use mount::{Mount, MountOptions, Owner, Sharing};
pub use path::join as join_path;
pub use plan::{Origin, Plan, PlanOptions, PlannedStage};
pub use stage_state::{Process, RunConfig, Script, StageState};
pub use variable_scope::Scope;

/// A parsed Dockerfile.
#[derive(Debug, Clone)]
pub struct Dockerfile {
    /// The frontend requested by `# syntax=`. Only the standard Dockerfile frontends are accepted.
    pub syntax: Option<String>,
    /// The ARG instructions before the first FROM.
    pub globals: Vec<Instruction>,
    /// The build stages in file order. Never empty.
    pub stages: Vec<Stage>,
    pub(crate) checks: directive::Checks,
    /// Locations of empty continuation lines.
    pub(crate) empty_continuations: Vec<SourceLocation>,
    /// The memory that parsing has left for all plans and stages of this file.
    pub(crate) memory: memory_budget::MemoryBudget,
}

/// A build stage: a FROM and the instructions up to the next FROM.
#[derive(Debug, Clone)]
pub struct Stage {
    /// The location of the FROM instruction.
    pub location: SourceLocation,
    /// The source text of the FROM instruction, joined into one line.
    pub original: String,
    /// The stage name given after AS, in lower case.
    pub name: Option<String>,
    /// The unresolved base: an image, a stage or `scratch`. See [`PlannedStage::base`] for the
    /// resolved value.
    pub base: Expandable,
    /// The value of `--platform`.
    pub platform: Option<Expandable>,
    /// The instructions after FROM.
    pub instructions: Vec<Instruction>,
    pub(crate) comments: Vec<String>,
}

/// Any instruction other than FROM.
#[derive(Debug, Clone)]
pub struct Instruction {
    /// The location where the instruction starts.
    pub location: SourceLocation,
    /// The source text for the image history, with continuation lines joined and heredoc bodies
    /// omitted.
    pub original: String,
    /// The instruction type and its arguments.
    pub kind: Kind,
    pub(crate) comments: Vec<String>,
}

/// An instruction type with its arguments. Values that are not subject to variable expansion are
/// plain strings.
#[derive(Debug, Clone)]
#[allow(missing_docs)] // see the payload types and the Dockerfile reference
pub enum Kind {
    Add(Add),
    Arg(Vec<Argument>),
    Cmd(Command),
    Copy(Copy),
    Entrypoint(Command),
    Env(Vec<Pair>),
    Expose(Vec<Expandable>),
    HealthCheck(HealthCheck),
    Label(Vec<Pair>),
    Maintainer(String),
    /// The source text of the trigger instruction, including its heredocs.
    OnBuild(String),
    Run(Run),
    Shell(Vec<String>),
    StopSignal(Expandable),
    User(Expandable),
    Volume(Vec<Expandable>),
    Workdir(Expandable),
}

/// `NAME` or `NAME=DEFAULT` of an ARG.
#[derive(Debug, Clone)]
pub struct Argument {
    /// The argument name, without variable expansion.
    pub name: String,
    /// The default value. If `None`, the argument is unset unless the build supplies a value.
    pub default: Option<Expandable>,
}

/// `NAME=VALUE` of an ENV or a LABEL.
#[derive(Debug, Clone)]
pub struct Pair {
    /// The key, which may contain variables.
    pub name: Expandable,
    /// The value, which is empty for `NAME=`.
    pub value: Expandable,
    /// Whether the legacy `NAME VALUE` form was used.
    pub(crate) legacy: bool,
}

/// A command in shell form or exec form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Shell form: a command line passed to the SHELL (`/bin/sh -c` by default).
    Shell(String),
    /// Exec form: `["PROGRAM", "ARGUMENT"]`, run without a shell. May be empty.
    Exec(Vec<String>),
}

/// A RUN instruction. Resolve it with [`StageState::process`] and [`StageState::mounts`].
#[derive(Debug, Clone)]
pub struct Run {
    /// The command to run. Never empty.
    pub command: Command,
    /// The heredocs in source order. Only the shell form can have any.
    pub heredocs: Vec<Heredoc>,
    /// The `--mount` flags before variable expansion.
    pub mounts: Vec<MountOptions>,
    /// The network mode (`--network`).
    pub network: Network,
    /// Whether `--security=insecure` is set.
    pub insecure: bool,
}

/// The network mode of a RUN instruction (`--network`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Network {
    /// Use the network mode of the build.
    #[default]
    Default,
    /// Provide only a loopback interface.
    None,
    /// Use the host network.
    Host,
}

/// A COPY instruction.
#[derive(Debug, Clone)]
pub struct Copy {
    /// The sources, destination and file options.
    pub files: CopyArgs,
    /// The value of `--from`: a stage name or index, an image or a named context (see
    /// [`Plan::origin`]). `None` means the build context.
    pub from: Option<String>,
    /// Whether to preserve the parent directories of the sources (`--parents`), starting at `/./`
    /// if present.
    pub parents: bool,
}

/// An ADD instruction. Sources may also be URLs and Git repositories.
#[derive(Debug, Clone)]
pub struct Add {
    /// The sources, destination and file options.
    pub files: CopyArgs,
    /// The expected `sha256:…` digest or Git commit (`--checksum`).
    pub checksum: Option<Expandable>,
    /// Whether to keep the `.git` directory (`--keep-git-dir`).
    pub keep_git_dir: Option<bool>,
    /// Whether to extract archives (`--unpack`). By default, local archives are extracted and
    /// downloaded archives are not.
    pub unpack: Option<bool>,
}

/// The arguments shared by COPY and ADD.
#[derive(Debug, Clone)]
pub struct CopyArgs {
    /// Source paths, which may contain wildcards (see [`Pattern`]).
    pub sources: Vec<Expandable>,
    /// Inline source files, each named after its heredoc delimiter.
    pub heredocs: Vec<Heredoc>,
    /// The destination, resolved against the working directory. A trailing `/` denotes a directory.
    pub destination: Expandable,
    /// The owner as `USER[:GROUP]`, by name or ID (`--chown`).
    pub chown: Option<Expandable>,
    /// The file mode, in octal or in symbolic form such as `u=rwX,go=rX` (`--chmod`).
    pub chmod: Option<Expandable>,
    /// Whether to create a layer that is independent of the preceding layers (`--link`).
    pub link: bool,
    /// Patterns of paths to skip (`--exclude`).
    pub exclude: Ignore,
}

/// A HEALTHCHECK instruction. Zero values select the defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HealthCheck {
    /// The command to run, or `None` for `HEALTHCHECK NONE`.
    pub test: Option<Command>,
    /// Time between checks (`--interval`).
    pub interval: std::time::Duration,
    /// Time limit for one check (`--timeout`).
    pub timeout: std::time::Duration,
    /// Startup period during which failures are not counted (`--start-period`).
    pub start_period: std::time::Duration,
    /// Time between checks during the start period (`--start-interval`).
    pub start_interval: std::time::Duration,
    /// Consecutive failures needed to report unhealthy (`--retries`).
    pub retries: u32,
}
