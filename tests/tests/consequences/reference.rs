//! The table of consequences in the documentation matches the leader's.

use shoal_core::consequence::{Decision, Origin, decision};
use shoal_proto::v1::ConsequenceKind;

const REFERENCE: &str = include_str!("../../../docs/reference/data-deletion.md");

/// Returns the word for a decision in the column of `origin`.
fn cell(kind: ConsequenceKind, origin: Origin) -> &'static str {
    match (decision(kind, origin), origin) {
        (Decision::Ignore, _) => "-",
        (Decision::Warn, _) => "Warn",
        (Decision::Ask, Origin::GitSync) => "Wait",
        (Decision::Ask, Origin::AutomaticRollback) => "Stop",
        (Decision::Ask, _) => "Ask",
    }
}

#[test]
fn reference_has_every_decision() {
    // The table omits the origins that never have a consequence.
    let has_column = |origin: &Origin| {
        ConsequenceKind::all().any(|kind| decision(kind, *origin) != Decision::Ignore)
    };
    let columns: Vec<Origin> = Origin::ALL.into_iter().filter(has_column).collect();

    for kind in ConsequenceKind::all() {
        let cells: Vec<&str> = columns.iter().map(|origin| cell(kind, *origin)).collect();
        let row = format!("| `{kind}` | {} |", cells.join(" | "));
        assert!(REFERENCE.lines().any(|line| line == row), "the reference lacks the row {row}");
    }
}
