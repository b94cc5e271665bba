//! Implements `ctl stack plan`, and prints plans and diffs.

use std::ops::ControlFlow;
use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::{
    DeployStep, DeployStepKind, DiffAction, FieldDiff, ObjectDiff, StackPlan, TaskPlan,
};

use super::build::Tagging;
use super::deploy::{Deploy, Prepared};
use super::files::LoadedStack;
use super::project_source::report;
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::ui::consent;
use crate::ui::output::{self, colored_line};

/// Exit code for a plan with changes, as in `terraform plan -detailed-exitcode`.
const EXIT_CHANGED: u8 = 2;
/// Maximum number of task names per line.
const MAX_LISTED_TASKS: usize = 8;
pub(super) const REVEAL_HINT: &str = "Use --reveal to show environment values.";
const RED: u8 = 31;
const GREEN: u8 = 32;
const YELLOW: u8 = 33;

/// Show what a deploy would change, without changing anything.
///
/// Takes the arguments of deploy. Images are built to see whether they have changed, but are not
/// tagged. Secrets are always hidden, and environment values unless you pass --reveal.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack plan -f app.yml shop\n  ctl stack plan --exit-code --format json"
)]
pub(crate) struct Plan {
    #[command(flatten)]
    pub(super) deploy: Deploy,
    #[command(flatten)]
    format: ReportFormat,
    /// Exit with status 2 if there are changes
    #[arg(long)]
    exit_code: bool,
    /// Show environment values in the changes
    #[arg(long)]
    reveal: bool,
}

impl Plan {
    /// Creates the plan that `ctl stack deploy --dry-run` shows.
    pub(super) fn of(deploy: Deploy) -> Self {
        Self { deploy, format: ReportFormat::default(), exit_code: false, reveal: false }
    }

    pub(super) async fn run(
        self,
        client: &mut Client,
        mut loaded: LoadedStack,
    ) -> anyhow::Result<ExitCode> {
        // A deploy gives each of these warnings only once, so this is where to read them again.
        loaded.source.warn(&loaded.stack.warnings);

        let Prepared { state, mut options, .. } =
            match self.deploy.prepare(client, &mut loaded, Tagging::Untagged).await? {
                ControlFlow::Continue(prepared) => prepared,
                ControlFlow::Break(code) => return Ok(code),
            };
        options.reveal = self.reveal;
        let mut client = client.accepting(loaded.consent(self.deploy.accept.consent(), &state));
        let LoadedStack { source, mut stack } = loaded;
        let plan =
            shoal_deploy::plan(&mut client, &source, &mut stack, &state, options, &output::note)
                .await;
        let plan = plan.map_err(report)?;
        match self.format.is_json() {
            false => print_plan(&plan, REVEAL_HINT)?,
            true => output::document(&output::api(&plan))?,
        }
        let is_changed = self.exit_code && !plan.changes.is_empty();
        Ok(if is_changed { ExitCode::from(EXIT_CHANGED) } else { ExitCode::SUCCESS })
    }
}

pub(super) fn print_plan(plan: &StackPlan, hidden_hint: &str) -> anyhow::Result<()> {
    output::warnings(&plan.warnings);
    plan.notes.iter().for_each(output::note);
    print_diff(&plan.changes, hidden_hint)?;

    if !plan.steps.is_empty() {
        output::line("Before the stack changes:")?;
        for step in &plan.steps {
            output::line(format!("  {}", describe_step(step)))?;
        }
        output::line("")?;
    }
    if !plan.tasks.is_empty() {
        output::line("Tasks:")?;
        plan.tasks.iter().try_for_each(print_tasks)?;
        output::line("")?;
    }
    if !plan.orphaned_services.is_empty() {
        let names = plan.orphaned_services.join(", ");
        output::line(format!("Not in the compose file, but kept without --prune: {names}"))?;
    }

    if !plan.consequences.is_empty() {
        let flag = consent::flag_for(&plan.consequences);
        output::line(format!("Needs confirmation or {flag}, because it:"))?;
        for consequence in &plan.consequences {
            colored_line(RED, format!("  {}", consequence.description))?;
        }
    }

    let stack = match plan.revision {
        0 => format!("new stack {}", plan.stack),
        revision => format!("{} at revision {revision}", plan.stack),
    };
    let count =
        |action: DiffAction| plan.changes.iter().filter(|change| change.action() == action).count();
    let summary = match [DiffAction::Create, DiffAction::Update, DiffAction::Remove].map(count) {
        [0, 0, 0] => format!("No changes to {stack}."),
        [create, update, remove] => {
            format!("Plan for {stack}: {create} to create, {update} to update, {remove} to remove.")
        }
    };
    output::line(summary)
}

/// Prints `changes`, followed by `hidden_hint` if they hide environment values.
pub(super) fn print_diff(changes: &[ObjectDiff], hidden_hint: &str) -> anyhow::Result<()> {
    for object in changes {
        let (color, sign) = match object.action() {
            DiffAction::Create => (GREEN, '+'),
            DiffAction::Remove => (RED, '-'),
            _ => (YELLOW, '~'),
        };
        let remark = remark(object);
        colored_line(color, format!("{sign} {} {}{remark}", object.kind, object.name))?;

        for FieldDiff { path, before, after, revealed_before, revealed_after } in &object.fields {
            let before = revealed_before.as_ref().or(before.as_ref());
            match (before, revealed_after.as_ref().or(after.as_ref())) {
                // Both sides look the same if the values are hidden.
                (Some(old), Some(new)) if old == new => {
                    colored_line(YELLOW, format!("    ~ {path}: changed"))?
                }
                (Some(old), Some(new)) => {
                    colored_line(YELLOW, format!("    ~ {path}: {old} -> {new}"))?
                }
                (None, Some(new)) => colored_line(GREEN, format!("    + {path}: {new}"))?,
                (Some(old), None) => colored_line(RED, format!("    - {path}: {old}"))?,
                (None, None) => {}
            }
        }
    }

    let mut fields = changes.iter().flat_map(|object| &object.fields);
    let is_hidden = |field: &FieldDiff| {
        field.path.starts_with("environment.")
            && field.revealed_before.is_none()
            && field.revealed_after.is_none()
    };
    if fields.any(is_hidden) {
        output::note(hidden_hint);
    }
    if changes.is_empty() { Ok(()) } else { output::line("") }
}

/// Explains a change that has no fields to show.
fn remark(object: &ObjectDiff) -> &'static str {
    match (object.action(), object.kind.as_str()) {
        (DiffAction::Create, _) | (DiffAction::Remove, "service") => "",
        (DiffAction::Remove, "volume") => " (its data is kept)",
        (DiffAction::Remove, _) => " (no longer used)",
        _ if !object.fields.is_empty() => "",
        (_, "volume") => " (already exists)",
        _ => " (entries were reordered)",
    }
}

fn describe_step(step: &DeployStep) -> String {
    let DeployStep { path, volume, .. } = step;
    match step.kind() {
        DeployStepKind::StoreFiles => format!("store    {path} in an image"),
        DeployStepKind::FillVolume => format!("copy     {path} to new volume {volume}"),
        DeployStepKind::RecordChanges => format!("record   changes to {path} for volume {volume}"),
        DeployStepKind::RecordCommit => format!("record   the commit's files in {path}"),
        DeployStepKind::ForgetPath => format!("forget   {path}, which was deleted"),
        DeployStepKind::DeleteVolume => format!("delete   volume {volume}, which no revision uses"),
        DeployStepKind::Unspecified => format!("change   {path} {volume}"),
    }
}

fn print_tasks(plan: &TaskPlan) -> anyhow::Result<()> {
    let TaskPlan { service, start, unschedulable, unschedulable_reason: reason, .. } = plan;
    if *start > 0 {
        colored_line(GREEN, format!("  start    {start} of {service}"))?;
    }
    for (color, verb, tasks) in [(YELLOW, "restart", &plan.restart), (RED, "stop", &plan.stop)] {
        let (listed, rest) = tasks.split_at(tasks.len().min(MAX_LISTED_TASKS));
        let more =
            if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        if !listed.is_empty() {
            colored_line(color, format!("  {verb:<8} {}{more}", listed.join(", ")))?;
        }
    }
    if *unschedulable > 0 {
        colored_line(RED, format!("  cannot schedule {unschedulable} of {service}: {reason}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_volume_is_described_as_existing() {
        let action = DiffAction::Update.into();
        let volume = ObjectDiff { kind: "volume".to_owned(), action, ..ObjectDiff::default() };
        assert_eq!(remark(&volume), " (already exists)");
    }
}
