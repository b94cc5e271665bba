//! The format of the files in `cases`.
//!
//! Commands are Bash, and run in a directory of their input with `functions.sh`. `$n` and `$unit`
//! are the input's size. `$cli` is the CLI of the side that runs: `ctl`, `docker_on_shoal` or
//! `docker`. The timed command's output goes to the file `out`, and `new` is an empty directory.
//! Separate commands with `;`, because `set -e` ignores a failure before `&&`.

use std::{fmt, fs};

use serde::Deserialize;

pub(crate) const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/features");

/// One file: an input, and the cases that use it. No case may depend on another.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Group {
    #[serde(skip)]
    pub(crate) name: String,
    /// The usual size of each form of the input.
    pub(crate) inputs: Vec<Input>,
    /// Whether a baseline needs dockerd.
    #[serde(default)]
    pub(crate) dockerd: bool,
    /// The command that creates the input.
    pub(crate) setup: String,
    pub(crate) cases: Vec<Case>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Input {
    pub(crate) count: u64,
    pub(crate) unit: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Case {
    pub(crate) name: String,
    /// Limits the case to the input with this unit.
    only: Option<String>,
    /// Whether to take the CPU time of the agent and the command instead of the elapsed time.
    #[serde(default)]
    pub(crate) cpu: bool,
    /// Prepares each sample, and is not timed.
    #[serde(default)]
    before: String,
    /// A command for `ctl`, for the Docker CLI on Shoal, and as their baseline for Docker.
    cli: Option<String>,
    /// A command for `ctl` alone.
    ctl: Option<String>,
    /// `SERVICE/METHOD JSON`, for gRPC and for the dashboard's gRPC-Web. Bash expands the JSON.
    call: Option<String>,
    /// The form of a download, which the dashboard uses instead of `call`.
    download: Option<String>,
    /// The path in dockerd's API that is the baseline of `call`, so that both sides use curl.
    rest: Option<String>,
    /// The baseline of a case without `cli`. Only its exit status is checked.
    baseline: Option<Baseline>,
    /// Fails unless the sample had the right outcome.
    check: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Baseline {
    name: String,
    #[serde(default)]
    before: String,
    run: String,
}

/// The commands of one sample.
#[derive(Default)]
pub(crate) struct Steps {
    /// The value of `$cli`.
    pub(crate) cli: &'static str,
    /// The call to encode first; see [`Case::call`].
    pub(crate) call: Option<String>,
    pub(crate) before: String,
    pub(crate) run: String,
    pub(crate) check: String,
}

/// Interfaces of Shoal that share a baseline.
pub(crate) struct Comparison {
    pub(crate) interfaces: Vec<(&'static str, Steps)>,
    pub(crate) baseline_name: String,
    pub(crate) baseline: Steps,
}

/// Reads all groups, in the order of their names.
pub(crate) fn read() -> Vec<Group> {
    let mut groups = Vec::new();
    for entry in fs::read_dir(format!("{DIR}/cases")).unwrap() {
        let path = entry.unwrap().path();
        let group = toml::from_str::<Group>(&fs::read_to_string(&path).unwrap());
        let group = group.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        groups.push(Group { name: path.file_stem().unwrap().display().to_string(), ..group });
    }
    groups.sort_by(|first, second| first.name.cmp(&second.name));
    groups
}

impl Input {
    pub(crate) fn times(&self, scale: u64) -> Self {
        Self { count: self.count * scale, unit: self.unit.clone() }
    }
}

impl fmt::Display for Input {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.count, self.unit)
    }
}

impl Steps {
    pub(crate) fn needs_dockerd(&self) -> bool {
        self.cli == "docker" || self.run.starts_with("docker ")
    }
}

impl Case {
    pub(crate) fn accepts(&self, input: &Input) -> bool {
        self.only.as_ref().is_none_or(|unit| *unit == input.unit)
    }

    pub(crate) fn comparisons(&self) -> Vec<Comparison> {
        let with_docker = |interfaces, run: &str| Comparison {
            interfaces,
            baseline_name: "Docker".to_owned(),
            baseline: self.steps("docker", run),
        };
        let mut comparisons = Vec::new();
        let mut others = Vec::from_iter(self.ctl.iter().map(|run| ("ctl", self.steps("ctl", run))));

        if let Some(run) = &self.cli {
            let clis = [("ctl", "ctl"), ("Docker API", "docker_on_shoal")];
            let interfaces = clis.map(|(interface, cli)| (interface, self.steps(cli, run)));
            comparisons.push(with_docker(Vec::from(interfaces), run));
        }
        match &self.rest {
            Some(path) => comparisons.push(with_docker(self.calls(), &format!("rest \"{path}\""))),
            None => others.extend(self.calls()),
        }

        if !others.is_empty() {
            let Some(Baseline { name, before, run }) = &self.baseline else {
                panic!("the case {:?} has no baseline", self.name);
            };
            let baseline = Steps { before: before.clone(), run: run.clone(), ..Steps::default() };
            comparisons.push(Comparison {
                interfaces: others,
                baseline_name: name.clone(),
                baseline,
            });
        }
        comparisons
    }

    fn steps(&self, cli: &'static str, run: &str) -> Steps {
        let (before, check) = (self.before.clone(), self.check.clone());
        Steps { cli, call: None, before, run: run.to_owned(), check }
    }

    /// Returns the interfaces that serve [`Self::call`].
    fn calls(&self) -> Vec<(&'static str, Steps)> {
        let Some(call) = &self.call else { return Vec::new() };
        let (method, _) = call.split_once(' ').unwrap();
        let send = |function: &str| Steps {
            call: Some(call.clone()),
            check: format!("has_ok_status\n{}", self.check),
            ..self.steps("ctl", &format!("{function} {method}"))
        };
        let dashboard = match &self.download {
            Some(form) => self.steps("ctl", &format!("download \"{form}\"")),
            None => send("grpc_web"),
        };
        vec![("gRPC", send("grpc")), ("dashboard", dashboard)]
    }
}
