//! The tables of conflicts and of consequences in the documentation match the leader's.

use shoal_proto::v1::ConsequenceKind;

use crate::conflict::{self, Action, Stage, Standing};
use crate::consequence;
use crate::rules::origin::Origin;

const PAGE: &str = include_str!("../../../../docs/internals/operations.md");

fn row(title: &str, cells: &[String]) -> String {
    format!("| {title} | {} |", cells.join(" | "))
}

/// Checks that the page has a table with exactly these rows under a heading that starts as given.
fn assert_table(heading: &str, expected: &[String]) {
    let table = PAGE.lines().skip_while(|line| !line.starts_with(heading));
    let rows: Vec<&str> = table.skip(2).take_while(|line| !line.is_empty()).collect();

    assert!(rows == expected, "the table must be:\n{heading}\n{}", expected.join("\n"));
}

fn conflict_cell(action: Action, stage: Stage) -> String {
    match conflict::decision(action, stage) {
        conflict::Decision::Proceed => "-".to_owned(),
        decision => format!("{decision:?}"),
    }
}

fn consequence_cell(kind: ConsequenceKind, origin: Origin) -> String {
    use consequence::Decision;

    let word = match (consequence::decision(kind, origin), origin) {
        (Decision::Ignore, _) => "-",
        (Decision::Warn, _) => "Warn",
        (Decision::Ask, Origin::GitSync) => "Wait",
        (Decision::Ask, Origin::AutomaticRollback) => "Stop",
        (Decision::Ask, _) => "Ask",
    };
    word.to_owned()
}

#[test]
fn page_has_every_conflict() {
    let heading = row("Request", &Stage::ALL.map(|stage| format!("`{stage:?}`")));

    let mut rows = Vec::new();
    for action in Action::ALL {
        let cells = Stage::ALL.map(|stage| conflict_cell(action, stage));
        rows.push(row(&format!("`{action:?}`"), &cells));
    }
    assert_table(&heading, &rows);
}

#[test]
fn page_has_every_standing_state() {
    let is_restricted = |action: &Action| {
        Standing::ALL.iter().any(|state| conflict::restriction(*action, *state).is_some())
    };
    let actions: Vec<Action> = Action::ALL.into_iter().filter(is_restricted).collect();
    let titles: Vec<String> = actions.iter().map(|action| format!("`{action:?}`")).collect();

    let rows = Standing::ALL.map(|state| {
        let cells = actions.iter().map(|action| match conflict::restriction(*action, state) {
            Some(restriction) => format!("{restriction:?}"),
            None => "-".to_owned(),
        });
        row(&format!("`{state:?}`"), &Vec::from_iter(cells))
    });
    assert_table(&row("State", &titles), &rows);
}

#[test]
fn page_has_every_consequence() {
    let heading = row("Kind", &Origin::ALL.map(|origin| format!("`{origin:?}`")));

    let mut rows = Vec::new();
    for kind in ConsequenceKind::all() {
        let cells = Origin::ALL.map(|origin| consequence_cell(kind, origin));
        rows.push(row(&format!("`{kind}`"), &cells));
    }
    assert_table(&heading, &rows);
}
