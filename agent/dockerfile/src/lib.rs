//! Dockerfiles, read as BuildKit reads them (Dockerfile reference; moby/buildkit, `frontend/dockerfile`).
//! Pure: texts, arguments and what base images say come in, data comes out.
//!
//! 1. [`Dockerfile::parse`] makes stages of instructions. What may hold variables is a [`Text`].
//! 2. [`Dockerfile::plan`] finds the stages that a target needs, and what each begins with.
//! 3. A [`StageState`] follows a stage's instructions one by one: what its variables are ([`Scope`]) and how
//!    its image is to be run ([`RunConfig`]). RUN, COPY and ADD are whoever builds to do, by what the state
//!    says before them.
//! 4. [`Dockerfile::check`] warns of what people get wrong, with BuildKit's names of the rules.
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
//!         Origin::Stage(base) => built[*base].as_ref().expect("it came before").inherit(),
//!         _ => StageState::new(&plan.globals, RunConfig::new()), // an image's `config`; empty: scratch
//!     };
//!     state.count(0, &stage.place)?; // what it has of its base
//!     let triggers = state.take_triggers(stage)?; // the base's ONBUILD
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
//! The crate `parse-dockerfile` falls short of this: it knows no heredoc behind other words and no second one,
//! leaves ENV, LABEL, ARG and `--mount` as one text, takes the escapes off that variables need, and stops
//! at the first error.

mod commit_changes;
mod diagnostic;
mod directive;
mod dockerignore;
mod expandable;
mod expansion_limit;
mod expose;
mod flags;
mod glob;
mod heredoc;
mod instruction;
mod line;
mod lint;
mod mount;
mod parse;
mod path;
mod plan;
mod shell;
mod stage_state;
mod tokenize;
mod variable_scope;
mod variables;

pub use commit_changes::{ChangeError, change};
pub use diagnostic::{Diagnostic, Errors, Place};
pub use dockerignore::{Ignore, Matches, Pattern, PatternError};
pub use expandable::Text;
pub use expose::exposed_ports;
pub use heredoc::Heredoc;
pub use lint::Warning;
pub use mount::{Mount, MountOptions, Owner, Sharing};
pub use plan::{Origin, Plan, PlanOptions, PlannedStage};
pub use stage_state::{Process, RunConfig, Script, StageState};
pub use variable_scope::Scope;

/// A file that was understood.
#[derive(Debug, Clone)]
pub struct Dockerfile {
    /// `# syntax=`: the frontend that it asks for. Only Dockerfile's own are let through.
    pub syntax: Option<String>,
    /// ARG before the first FROM.
    pub globals: Vec<Instruction>,
    /// In the file's order; never empty.
    pub stages: Vec<Stage>,
    pub(crate) checks: directive::Checks,
    /// Continuations that hold an empty line.
    pub(crate) gaps: Vec<Place>,
}

/// From one FROM to the next.
#[derive(Debug, Clone)]
pub struct Stage {
    /// Of its FROM.
    pub place: Place,
    /// Its FROM, in one line.
    pub original: String,
    /// After AS, in lower case.
    pub name: Option<String>,
    /// An image, a stage or `scratch`; [`PlannedStage::base`] says which.
    pub base: Text,
    /// `--platform`
    pub platform: Option<Text>,
    /// All but the FROM.
    pub instructions: Vec<Instruction>,
    pub(crate) comments: Vec<String>,
}

/// One instruction but FROM.
#[derive(Debug, Clone)]
pub struct Instruction {
    /// Where it begins.
    pub place: Place,
    /// As written, with its continuations in one line and without heredocs' contents: for the history.
    pub original: String,
    /// What it says.
    pub kind: Kind,
    pub(crate) comments: Vec<String>,
}

/// What an instruction says. Texts without variables are plain strings.
#[derive(Debug, Clone)]
#[allow(missing_docs)] // each is described where its type is, or by the Dockerfile reference
pub enum Kind {
    Add(Add),
    Arg(Vec<Argument>),
    Cmd(Command),
    Copy(Copy),
    Entrypoint(Command),
    Env(Vec<Pair>),
    Expose(Vec<Text>),
    HealthCheck(HealthCheck),
    Label(Vec<Pair>),
    Maintainer(String),
    /// The instruction to put off, with its heredocs.
    OnBuild(String),
    Run(Run),
    Shell(Vec<String>),
    StopSignal(Text),
    User(Text),
    Volume(Vec<Text>),
    Workdir(Text),
}

/// `NAME` or `NAME=DEFAULT` of an ARG.
#[derive(Debug, Clone)]
pub struct Argument {
    /// As written.
    pub name: String,
    /// Without one it is unset until somebody gives a value.
    pub default: Option<Text>,
}

/// `NAME=VALUE` of an ENV or a LABEL.
#[derive(Debug, Clone)]
pub struct Pair {
    /// May hold variables, too.
    pub name: Text,
    /// Empty for `NAME=`.
    pub value: Text,
    /// `NAME VALUE`, the older form.
    pub(crate) legacy: bool,
}

/// Both forms of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A line for the shell (SHELL, else `/bin/sh -c`).
    Shell(String),
    /// `["PROGRAM", "ARGUMENT"]`, run as it is; may be empty.
    Exec(Vec<String>),
}

/// RUN. [`StageState::process`] and [`StageState::mounts`] say what to start, and with what.
#[derive(Debug, Clone)]
pub struct Run {
    /// Never empty.
    pub command: Command,
    /// In their order; only with a shell's line.
    pub heredocs: Vec<Heredoc>,
    /// `--mount`, before variables are replaced.
    pub mounts: Vec<MountOptions>,
    /// `--network`
    pub network: Network,
    /// `--security=insecure`
    pub insecure: bool,
}

/// `--network` of a RUN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Network {
    /// What the build was asked for.
    #[default]
    Default,
    /// Loopback alone.
    None,
    /// The host's.
    Host,
}

/// COPY.
#[derive(Debug, Clone)]
pub struct Copy {
    /// What, and where to.
    pub files: Files,
    /// `--from`: a stage, its number, an image or a named context ([`Plan::origin`]); else the context.
    pub from: Option<String>,
    /// `--parents`: folders of the sources are kept, from `/./` on if they have one.
    pub parents: bool,
}

/// ADD. Sources may be URLs and git repositories.
#[derive(Debug, Clone)]
pub struct Add {
    /// What, and where to.
    pub files: Files,
    /// `--checksum`: `sha256:…`, or a commit.
    pub checksum: Option<Text>,
    /// `--keep-git-dir`
    pub keep_git_dir: Option<bool>,
    /// `--unpack`; else archives of the context are unpacked and those from URLs not.
    pub unpack: Option<bool>,
}

/// What COPY and ADD have alike.
#[derive(Debug, Clone)]
pub struct Files {
    /// Paths, with wildcards ([`Pattern`]).
    pub sources: Vec<Text>,
    /// Files that stand in the Dockerfile; they are named as the heredocs are.
    pub heredocs: Vec<Heredoc>,
    /// A folder if it ends in `/`; from the working directory.
    pub destination: Text,
    /// `--chown`: `USER[:GROUP]`, names or numbers.
    pub chown: Option<Text>,
    /// `--chmod`: octal, or symbolic as `u=rwX,go=rX`.
    pub chmod: Option<Text>,
    /// `--link`: a layer by itself, whatever is below it.
    pub link: bool,
    /// `--exclude`
    pub exclude: Ignore,
}

/// HEALTHCHECK. Without a test: NONE. What is zero is the default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HealthCheck {
    /// After CMD.
    pub test: Option<Command>,
    /// `--interval`
    pub interval: std::time::Duration,
    /// `--timeout`
    pub timeout: std::time::Duration,
    /// `--start-period`
    pub start_period: std::time::Duration,
    /// `--start-interval`
    pub start_interval: std::time::Duration,
    /// `--retries`
    pub retries: u32,
}
