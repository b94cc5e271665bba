//! Build planning: resolves stage bases and finds the stages that a target depends on.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::text::suggest::{did_you_mean, join_with_or, nearest};

use crate::diagnostic::{Diagnostic, Errors, SourceLocation, truncated};
use crate::memory_budget::MemoryBudget;
use crate::variable_scope::Scope;
use crate::{Dockerfile, Instruction, Kind, Stage};

/// Maximum number of stage names to list in an error message.
const MAX_LISTED_STAGES: usize = 20;
/// Memory for the builder's task of a stage that the target requires, in bytes.
const STAGE_OVERHEAD: usize = 4 << 10;

/// Build options that affect how a Dockerfile is interpreted.
#[derive(Debug, Clone, Default)]
pub struct PlanOptions {
    /// The name or index of the target stage. Defaults to the last stage.
    pub target: Option<String>,
    /// Build arguments (`--build-arg`).
    pub arguments: BTreeMap<String, String>,
    /// The platform of the build host, such as `linux/arm64/v8`.
    pub build_platform: String,
    /// The platform of the image being built.
    pub target_platform: String,
    /// Names of additional build contexts, which override stages and images of the same name.
    pub contexts: BTreeSet<String>,
}

/// The stages required to build a target, and their dependencies.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The index of the target stage.
    pub target: usize,
    /// Indexes of the target and the stages it requires, in dependency order.
    pub order: Vec<usize>,
    /// Planning results for every stage in the file, including unused stages.
    pub stages: Vec<PlannedStage>,
    /// The variables declared before the first FROM. Pass them to
    /// [`StageState::new`](crate::StageState::new).
    pub globals: Scope,
    contexts: BTreeSet<String>,
    /// Stage indexes by name, in file order.
    names: BTreeMap<String, Vec<usize>>,
}

/// The resolved base and dependencies of a stage.
#[derive(Debug, Clone)]
pub struct PlannedStage {
    /// The base of the stage.
    pub base: Origin,
    /// The value of `FROM --platform`, or `None` for the target platform.
    pub platform: Option<String>,
    /// Indexes of the stages this stage depends on. ONBUILD triggers of a base image may add more;
    /// see [`Plan::origin`].
    pub dependencies: BTreeSet<usize>,
    /// Whether a named context overrides the stage, in which case its instructions are skipped.
    pub is_replaced: bool,
}

/// The source that a FROM or `--from` refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// An empty filesystem.
    Scratch,
    /// A stage, identified by its index.
    Stage(usize),
    /// A named build context.
    Context(String),
    /// An image reference, not normalized.
    Image(String),
}

impl Dockerfile {
    /// Finds the stages required to build the target.
    ///
    /// # Errors
    ///
    /// Fails if the target does not exist, a FROM expands to an empty string, or a stage refers to
    /// itself or to a later stage.
    pub fn plan(&self, options: &PlanOptions) -> Result<Plan, Errors> {
        let mut names: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (number, stage) in self.stages.iter().enumerate() {
            if let Some(name) = &stage.name {
                names.entry(name.clone()).or_default().push(number);
            }
        }

        let target = self.target(options, &names)?;
        let globals = self.globals(options, target, self.memory.clone())?;
        let contexts = options.contexts.clone();
        let mut plan =
            Plan { target, order: Vec::new(), stages: Vec::new(), globals, contexts, names };

        let mut errors = Errors::default();
        for (number, stage) in self.stages.iter().enumerate() {
            match plan.plan_stage(number, stage) {
                Ok(stage) => plan.stages.push(stage),
                Err(error) => errors.push(error),
            }
        }
        self.order_stages(errors.into_result(plan)?)
    }

    /// Sets the dependencies of the stages, and the order of those that the target requires.
    fn order_stages(&self, mut plan: Plan) -> Result<Plan, Errors> {
        let mut errors = Errors::default();
        // Stages depend only on earlier stages, so one reverse pass finds all dependencies.
        let mut needed = BTreeSet::from([plan.target]);
        for number in (0..=plan.target).rev() {
            if let Origin::Stage(base) = plan.stages[number].base {
                // Finding the dependencies parses the base's ONBUILD triggers, so charge for that
                // first.
                let spent = plan.globals.spend(self.stages[base].trigger_cost());
                spent.map_err(|reason| self.stages[number].location.error(reason.to_string()))?;
            }

            let dependencies = plan.dependencies(self, number);
            // Invalid references are errors only in the stages that the target requires.
            if needed.contains(&number) {
                let reserved = self.memory.reserve(STAGE_OVERHEAD);
                reserved
                    .map_err(|reason| self.stages[number].location.error(reason.to_string()))?;
                plan.order.push(number);
                match &dependencies {
                    Ok(dependencies) => needed.extend(dependencies),
                    Err(error) => errors.push(error.clone()),
                }
            }
            plan.stages[number].dependencies = dependencies.unwrap_or_default();
        }

        plan.order.reverse();
        errors.into_result(plan)
    }

    /// Returns the index of the target stage. If several stages have its name, the last wins.
    fn target(
        &self,
        options: &PlanOptions,
        names: &BTreeMap<String, Vec<usize>>,
    ) -> Result<usize, Diagnostic> {
        let last = self.stages.len() - 1;
        let Some(target) = &options.target else { return Ok(last) };
        let by_name = names.get(&target.to_ascii_lowercase()).and_then(|all| all.last().copied());
        let by_number = || target.parse().ok().filter(|number| *number <= last);
        by_name.or_else(by_number).ok_or_else(|| {
            let suggestion = did_you_mean(target, names.keys().map(String::as_str));
            let known = match names.len() {
                0 => "the Dockerfile has no named stages".to_owned(),
                1..=MAX_LISTED_STAGES => {
                    format!("expected {}", join_with_or(names.keys().map(String::as_str)))
                }
                count => format!("the Dockerfile has {count} named stages"),
            };
            let target = truncated(target);
            self.stages[last]
                .location
                .error(format!("unknown target stage {target:?}{suggestion}: {known}"))
        })
    }

    /// Evaluates the global arguments, which every FROM can use and every stage can import with
    /// ARG.
    pub(crate) fn globals(
        &self,
        options: &PlanOptions,
        target: usize,
        memory: MemoryBudget,
    ) -> Result<Scope, Diagnostic> {
        let mut all = BTreeMap::new();
        for (prefix, platform) in
            [("BUILD", &options.build_platform), ("TARGET", &options.target_platform)]
        {
            let mut parts = platform.splitn(3, '/');
            all.insert(format!("{prefix}PLATFORM"), platform.clone());
            for part in ["OS", "ARCH", "VARIANT"] {
                let value = parts.next().unwrap_or_default().to_owned();
                all.insert(format!("{prefix}{part}"), value);
            }
            all.insert(format!("{prefix}OSVERSION"), String::new());
        }

        let name = self.stages[target].name.clone();
        let target_name = options.target.clone().or(name).unwrap_or_else(|| "default".to_owned());
        all.insert("TARGETSTAGE".to_owned(), target_name);

        let mut scope = Scope::initial(&options.arguments, all, memory);
        for instruction in &self.globals {
            if let Kind::Arg(arguments) = &instruction.kind {
                let location = &instruction.location;
                arguments.iter().try_for_each(|argument| scope.declare(argument, location))?;
            }
        }
        scope.into_global().map_err(|reason| self.stages[0].location.error(reason.to_string()))
    }
}

impl Plan {
    /// Resolves a `--from` or mount `from=` value in `stage` to an earlier stage, a named context
    /// or an image.
    ///
    /// # Errors
    ///
    /// Fails if `from` refers to the current stage, a later stage or an out-of-range index.
    pub fn origin(
        &self,
        stage: usize,
        from: &str,
        location: &SourceLocation,
    ) -> Result<Origin, Diagnostic> {
        if let Ok(number) = from.parse::<usize>() {
            return match number {
                earlier if earlier < stage => Ok(Origin::Stage(earlier)),
                _ if number < self.stages.len() => {
                    Err(location.error(self.forward_reference_message(stage, number)))
                }
                _ => Err(location
                    .error(format!("stage {number} does not exist; stage indexes start at 0"))),
            };
        }

        // The name of this stage or a later stage must not be mistaken for an image.
        let origin = self.find(stage, from);
        match self.names.get(&from.to_ascii_lowercase()).and_then(|all| all.first()) {
            Some(number) if matches!(origin, Origin::Image(_)) => {
                Err(location.error(self.forward_reference_message(stage, *number)))
            }
            _ => Ok(origin),
        }
    }

    /// Returns the stage name most similar to `image`, for "did you mean" suggestions.
    #[must_use]
    pub fn similar_stage(&self, image: &str) -> Option<&str> {
        nearest(image, self.names.keys().map(String::as_str))
    }

    fn forward_reference_message(&self, stage: usize, other: usize) -> String {
        let rule = "a stage can only use earlier stages";
        match other == stage {
            true => format!("stage refers to itself: {rule}"),
            false => format!("stage {other} is defined later: {rule}"),
        }
    }

    /// Resolves `name` to the nearest earlier stage, a named context or an image, in that order.
    fn find(&self, stage: usize, name: &str) -> Origin {
        let all = self.names.get(&name.to_ascii_lowercase()).map_or(&[][..], Vec::as_slice);
        if let Some(earlier) = all.iter().rev().find(|number| **number < stage) {
            return Origin::Stage(*earlier);
        }
        let context = self.contexts.iter().find(|context| familiar(context) == familiar(name));
        match context {
            Some(context) => Origin::Context(context.clone()),
            None if name == "scratch" => Origin::Scratch,
            None => Origin::Image(name.to_owned()),
        }
    }

    fn plan_stage(&self, number: usize, stage: &Stage) -> Result<PlannedStage, Diagnostic> {
        // An empty value is an error, which names an unset variable if there is one.
        let expand_required = |text: &crate::Expandable| {
            let value = text.expand(&self.globals)?;
            if !value.is_empty() {
                return Ok(value);
            }
            let is_unset = |name: &String| self.globals.get(name).is_none_or(str::is_empty);
            let Some(unset) = text.variables().into_iter().find(is_unset) else {
                return Err(text.location().error("value must not be empty"));
            };
            let suggestion = did_you_mean(&unset, self.globals.names());
            let hint =
                "declare it with ARG before the first FROM, and set a default or pass --build-arg";
            Err(text
                .location()
                .error(format!("${} has no value{suggestion}: {hint}", truncated(&unset))))
        };

        let is_replaced = stage.name.as_ref().is_some_and(|name| self.contexts.contains(name));
        let base = match &stage.name {
            Some(name) if is_replaced => Origin::Context(name.clone()),
            _ => self.find(number, &expand_required(&stage.base)?),
        };
        let platform = stage.platform.as_ref().map(expand_required).transpose()?;
        Ok(PlannedStage { base, platform, dependencies: BTreeSet::new(), is_replaced })
    }

    /// Returns the stages that stage `number` depends on through its base, its instructions and its
    /// base's ONBUILD triggers.
    fn dependencies(
        &self,
        file: &Dockerfile,
        number: usize,
    ) -> Result<BTreeSet<usize>, Diagnostic> {
        let mut dependencies = BTreeSet::new();
        let planned = &self.stages[number];
        if planned.is_replaced {
            return Ok(dependencies);
        }

        let mut triggers = Vec::new();
        if let Origin::Stage(base) = planned.base {
            dependencies.insert(base);
            triggers = file.stages[base].triggers();
        }
        for instruction in triggers.iter().chain(&file.stages[number].instructions) {
            for from in instruction.kind.sources() {
                if let Origin::Stage(used) = self.origin(number, from, &instruction.location)? {
                    dependencies.insert(used);
                }
            }
        }
        Ok(dependencies)
    }
}

/// Strips the default registry, namespace and tag: `docker.io/library/alpine:latest` becomes
/// `alpine`.
fn familiar(name: &str) -> &str {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").filter(|short| !short.contains('/')).unwrap_or(name)
}

impl Stage {
    /// Estimates the cost of parsing the stage's ONBUILD triggers, in characters.
    fn trigger_cost(&self) -> usize {
        const INSTRUCTION_COST: usize = 256;
        let work = |instruction: &Instruction| match &instruction.kind {
            Kind::OnBuild(trigger) => INSTRUCTION_COST + trigger.len(),
            _ => 1,
        };
        self.instructions.iter().map(work).sum()
    }

    /// Parses the stage's ONBUILD triggers. They were already validated when the file was parsed.
    fn triggers(&self) -> Vec<Instruction> {
        // Their memory was charged at that time too.
        let memory = MemoryBudget::default();
        let triggers = self.instructions.iter().filter_map(|instruction| match &instruction.kind {
            Kind::OnBuild(trigger) => Instruction::parse_single("ONBUILD", trigger, &memory).ok(),
            _ => None,
        });
        triggers.collect()
    }
}

impl Kind {
    /// Returns the `--from` and mount `from=` values of the instruction.
    fn sources(&self) -> Vec<&str> {
        match self {
            Self::Copy(copy) => copy.from.as_deref().into_iter().collect(),
            Self::Run(run) => run.mounts.iter().filter_map(|mount| mount.from.as_deref()).collect(),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
