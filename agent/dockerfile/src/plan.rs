//! Which stages a target needs, and where each of them gets its files.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::text::suggest::{any_of, did_you_mean, nearest};

use crate::diagnostic::{Diagnostic, Errors, Place, shortened};
use crate::variable_scope::Scope;
use crate::{Dockerfile, Instruction, Kind, Stage};

/// Names of stages that fit into a message.
const MOST_NAMED: usize = 20;

/// What a build is asked for, as far as the Dockerfile means something else by it.
#[derive(Debug, Clone, Default)]
pub struct PlanOptions {
    /// A stage's name or number; none: the last one.
    pub target: Option<String>,
    /// `--build-arg`
    pub arguments: BTreeMap<String, String>,
    /// What the build runs on, such as `linux/arm64/v8`.
    pub build_platform: String,
    /// What the image is for.
    pub target_platform: String,
    /// Names of further contexts. They stand for stages and images of the same name.
    pub contexts: BTreeSet<String>,
}

/// The way to a target.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The stage to build.
    pub target: usize,
    /// The stages that it needs and itself, each behind those that it needs.
    pub order: Vec<usize>,
    /// What there is to know of each stage of the file, needed or not.
    pub stages: Vec<PlannedStage>,
    /// The variables above the first FROM, which stages begin with by [`StageState::new`](crate::StageState::new).
    pub globals: Scope,
    contexts: BTreeSet<String>,
    /// The stages of a name, from above.
    names: BTreeMap<String, Vec<usize>>,
}

/// What a stage needs before it can begin.
#[derive(Debug, Clone)]
pub struct PlannedStage {
    /// What it begins with.
    pub base: Origin,
    /// `--platform` of its base; none: the target's.
    pub platform: Option<String>,
    /// Stages that it and its instructions use. ONBUILD of an image may ask for more: [`Plan::origin`].
    pub needs: BTreeSet<usize>,
    /// A context of its name stands for it: its instructions are not followed.
    pub is_replaced: bool,
}

/// Where files come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// Nothing.
    Scratch,
    /// A stage, by its number.
    Stage(usize),
    /// A context with a name.
    Context(String),
    /// An image, as it is written.
    Image(String),
}

impl Dockerfile {
    /// Finds the stages that a target needs.
    ///
    /// # Errors
    /// A target that is not there, a FROM whose variables have no value, a stage that uses itself or one below.
    pub fn plan(&self, options: &PlanOptions) -> Result<Plan, Errors> {
        let mut names: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (number, stage) in self.stages.iter().enumerate() {
            if let Some(name) = &stage.name {
                names.entry(name.clone()).or_default().push(number);
            }
        }
        let target = self.target(options, &names)?;
        let globals = self.globals(options, target)?;
        let contexts = options.contexts.clone();
        let mut plan =
            Plan { target, order: Vec::new(), stages: Vec::new(), globals, contexts, names };
        let mut errors = Errors::default();
        for (number, stage) in self.stages.iter().enumerate() {
            match plan.begin(number, stage) {
                Ok(stage) => plan.stages.push(stage),
                Err(error) => errors.push(error),
            }
        }
        let mut plan = errors.or(plan)?;
        let mut errors = Errors::default();
        // A stage uses only those above it, so that all who need one come before it from below.
        let mut needed = BTreeSet::from([target]);
        for number in (0..=target).rev() {
            if let Origin::Stage(base) = plan.stages[number].base {
                let spent = plan.globals.spend(self.stages[base].work_of_triggers());
                spent.map_err(|reason| self.stages[number].place.error(reason.to_string()))?;
            }
            let needs = plan.needs(self, number);
            if needed.contains(&number) {
                plan.order.push(number);
                match &needs {
                    Ok(needs) => needed.extend(needs),
                    Err(error) => errors.push(error.clone()),
                }
            }
            plan.stages[number].needs = needs.unwrap_or_default();
        }
        plan.order.reverse();
        errors.or(plan)
    }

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
            let near = did_you_mean(target, names.keys().map(String::as_str));
            let known = match names.len() {
                0 => "no stage has a name".to_owned(),
                1..=MOST_NAMED => format!("want {}", any_of(names.keys().map(String::as_str))),
                count => format!("there are {count} others"),
            };
            let target = shortened(target);
            self.stages[last].place.error(format!("there is no stage {target:?}{near}: {known}"))
        })
    }

    /// The variables that every FROM can have, and every stage can ask for.
    pub(crate) fn globals(
        &self,
        options: &PlanOptions,
        target: usize,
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
        let asked = options.target.clone().or(name).unwrap_or_else(|| "default".to_owned());
        all.insert("TARGETSTAGE".to_owned(), asked);
        let mut scope = Scope::above(&options.arguments, all);
        for instruction in &self.globals {
            if let Kind::Arg(arguments) = &instruction.kind {
                let place = &instruction.place;
                arguments.iter().try_for_each(|argument| scope.declare(argument, place))?;
            }
        }
        Ok(scope.global())
    }
}

impl Plan {
    /// Where an instruction of a stage gets files by `--from` or a mount's `from=`: a stage above it, a further
    /// context, or an image.
    ///
    /// # Errors
    /// The stage itself, one below it, or a number that no stage has.
    pub fn origin(&self, stage: usize, from: &str, place: &Place) -> Result<Origin, Diagnostic> {
        if let Ok(number) = from.parse::<usize>() {
            return match number {
                above if above < stage => Ok(Origin::Stage(above)),
                _ if number < self.stages.len() => Err(place.error(self.too_late(stage, number))),
                _ => Err(place.error(format!("there is no stage {number}: the first one is 0"))),
            };
        }
        let origin = self.find(stage, from);
        match self.names.get(&from.to_ascii_lowercase()).and_then(|all| all.first()) {
            Some(number) if matches!(origin, Origin::Image(_)) => {
                Err(place.error(self.too_late(stage, *number)))
            }
            _ => Ok(origin),
        }
    }

    /// The stage whose name is nearest to that of an image, which somebody may have meant.
    #[must_use]
    pub fn stage_like(&self, image: &str) -> Option<&str> {
        nearest(image, self.names.keys().map(String::as_str))
    }

    fn too_late(&self, stage: usize, other: usize) -> String {
        let rule = "stages can use only those above them, so that none waits for itself";
        match other == stage {
            true => format!("this is the stage itself: {rule}"),
            false => format!("stage {other} comes later: {rule}"),
        }
    }

    /// What a name means in a stage: the nearest stage above, else a context, else an image.
    fn find(&self, stage: usize, name: &str) -> Origin {
        let all = self.names.get(&name.to_ascii_lowercase()).map_or(&[][..], Vec::as_slice);
        if let Some(above) = all.iter().rev().find(|number| **number < stage) {
            return Origin::Stage(*above);
        }
        let context = self.contexts.iter().find(|own| familiar(own) == familiar(name));
        match context {
            Some(context) => Origin::Context(context.clone()),
            None if name == "scratch" => Origin::Scratch,
            None => Origin::Image(name.to_owned()),
        }
    }

    fn begin(&self, number: usize, stage: &Stage) -> Result<PlannedStage, Diagnostic> {
        let value = |text: &crate::Text| {
            let value = text.expand(&self.globals)?;
            if !value.is_empty() {
                return Ok(value);
            }
            let is_unset = |name: &String| self.globals.get(name).is_none_or(str::is_empty);
            let Some(unset) = text.variables().into_iter().find(is_unset) else {
                return Err(text.place().error("this is empty"));
            };
            let near = did_you_mean(&unset, self.globals.names());
            let hint = "it needs a default above the first FROM, or --build-arg";
            Err(text.place().error(format!("${} has no value{near}: {hint}", shortened(&unset))))
        };
        let is_replaced = stage.name.as_ref().is_some_and(|name| self.contexts.contains(name));
        let base = match &stage.name {
            Some(name) if is_replaced => Origin::Context(name.clone()),
            _ => self.find(number, &value(&stage.base)?),
        };
        let platform = stage.platform.as_ref().map(value).transpose()?;
        Ok(PlannedStage { base, platform, needs: BTreeSet::new(), is_replaced })
    }

    /// The stages that one uses, by its base, its instructions and those that its base has put off.
    fn needs(&self, file: &Dockerfile, number: usize) -> Result<BTreeSet<usize>, Diagnostic> {
        let mut needs = BTreeSet::new();
        let planned = &self.stages[number];
        if planned.is_replaced {
            return Ok(needs);
        }
        let mut triggers = Vec::new();
        if let Origin::Stage(base) = planned.base {
            needs.insert(base);
            triggers = file.stages[base].triggers();
        }
        for instruction in triggers.iter().chain(&file.stages[number].instructions) {
            for from in instruction.kind.sources() {
                if let Origin::Stage(used) = self.origin(number, from, &instruction.place)? {
                    needs.insert(used);
                }
            }
        }
        Ok(needs)
    }
}

/// An image's name without what it has in any case: `docker.io/library/alpine:latest` is `alpine`.
fn familiar(name: &str) -> &str {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").filter(|short| !short.contains('/')).unwrap_or(name)
}

impl Stage {
    /// What it takes to read them, in characters.
    fn work_of_triggers(&self) -> usize {
        const AN_INSTRUCTION: usize = 256;
        let work = |instruction: &Instruction| match &instruction.kind {
            Kind::OnBuild(trigger) => AN_INSTRUCTION + trigger.len(),
            _ => 1,
        };
        self.instructions.iter().map(work).sum()
    }

    /// What it puts off until another stage begins with it. Each was read before, with the same result.
    fn triggers(&self) -> Vec<Instruction> {
        let put_off = self.instructions.iter().filter_map(|instruction| match &instruction.kind {
            Kind::OnBuild(trigger) => Instruction::alone("ONBUILD", trigger).ok(),
            _ => None,
        });
        put_off.collect()
    }
}

impl Kind {
    /// Every `--from` and `from=`.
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
