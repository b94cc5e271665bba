//! Keeps the published JSON Schema in step with the parser. `SHOAL_BLESS=1` regenerates it.

use std::path::Path;
use std::{env, fs};

#[test]
fn published_schema_matches_the_parser() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/compose.schema.json");
    let generated = format!("{:#}\n", shoal_compose::json_schema());
    if env::var_os("SHOAL_BLESS").is_some_and(|value| value == "1") {
        fs::write(&path, &generated).unwrap();
    }
    let is_current = fs::read_to_string(&path).unwrap() == generated;
    assert!(is_current, "{} is out of date; run \"make docs-generate dashboard\"", path.display());
}
