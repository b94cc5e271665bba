//! Tests of where an earlier value is recognized.

use super::*;

#[test]
fn only_the_interpolated_occurrences_are_replaced() {
    let known = Occurrences { neighbors: BTreeSet::from([(Some(':'), Some('@'))]), count: 1 };
    for (earlier, text, counterpart, expected) in [
        ("pg", "pg://pg:pg@db/v1", Some("pg://pg:new@db/v2"), "pg://pg:new@db/v1"),
        ("pg", "USER=pg", Some("USER=pg"), "USER=pg"),
        ("1", "WORKERS=1", Some("WORKERS=4"), "WORKERS=1"),
        ("1", "URL=me:1@db", None, "URL=me:1@db"),
        ("password", "URL=password:password@db", None, "URL=password:new@db"),
    ] {
        let supplier = Supplier::Source;
        let variable = ChangedVariable { name: "PASSWORD", earlier, current: "new", supplier };
        let kept = variable.kept_in(text, counterpart, &known, &mut Limits::new().growth);
        assert_eq!(kept.unwrap(), expected);
    }
}

#[test]
fn replacements_are_limited_in_number_size_and_time() {
    let long = "b".repeat(100_000);
    for (earlier_uses, current_uses, work, is_kept) in [
        (1, 1, MAX_WORK, true),
        (2, 3, MAX_WORK, true),
        (3, 2, MAX_WORK, false),
        (300_000, 1, MAX_WORK, false),
        (11, 11, MAX_WORK, false),
        (1, 1, 1000, false),
    ] {
        let supplier = Supplier::Source;
        let variable = ChangedVariable { name: "X", earlier: "a", current: &long, supplier };
        let data = "<a>".repeat(earlier_uses);
        let current = format!("<{long}>").repeat(current_uses);
        let mut limits = Limits { work: Budget::new(work), ..Limits::new() };

        let kept = variable.kept_in_config(data.as_bytes(), current.as_bytes(), &mut limits);
        assert_eq!(kept.is_ok(), is_kept, "{earlier_uses} and {current_uses} uses");
    }
}
