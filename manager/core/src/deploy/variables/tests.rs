//! Tests of where an earlier value is recognized.

use super::*;

#[test]
fn only_the_interpolated_occurrences_are_replaced() {
    let known = BTreeSet::from([(Some(':'), Some('@'))]);
    for (earlier, text, counterpart, expected) in [
        ("pg", "pg://pg:pg@db/v1", Some("pg://pg:new@db/v2"), "pg://pg:new@db/v1"),
        ("pg", "USER=pg", Some("USER=pg"), "USER=pg"),
        ("1", "WORKERS=1", Some("WORKERS=4"), "WORKERS=1"),
        ("1", "URL=me:1@db", None, "URL=me:1@db"),
        ("password", "URL=password:password@db", None, "URL=password:new@db"),
    ] {
        let variable = ChangedVariable { name: "PASSWORD", earlier, current: "new" };
        assert_eq!(variable.kept_in(text, counterpart, &known), expected);
    }
}
