//! Property tests: any input is parsed or rejected, and every diagnostic points to a location
//! within the input.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use shoal_dockerfile::{
    Diagnostic, Dockerfile, Ignore, Matches, PlanOptions, RunConfig, SourceLocation, StageState,
};

/// Fragments from which random Dockerfiles are assembled.
const FRAGMENTS: &[&str] = &[
    "FROM a",
    "FROM a AS b\n",
    "FROM b\n",
    "--from=b ",
    "--from=0 ",
    "RUN ",
    "RUN --mount=type=cache,target=/a ",
    "COPY ",
    "ADD ",
    "ENV ",
    "ARG ",
    "LABEL ",
    "EXPOSE 80-90 ",
    "WORKDIR ",
    "USER ",
    "VOLUME ",
    "CMD ",
    "ENTRYPOINT ",
    "SHELL ",
    "ONBUILD ",
    "HEALTHCHECK --interval=1s CMD ",
    "STOPSIGNAL ",
    "MAINTAINER ",
    "# escape=`\n",
    "# check=error=true\n",
    "# syntax=docker/dockerfile:1\n",
    "#",
    "[\"a\", \"b\"]",
    "[",
    "]",
    "A=b ",
    "A=$A$A ",
    "${A",
    "${A:-",
    "${A#",
    "${A/",
    "}",
    "$",
    "<<EOF",
    "<<-'E F'",
    "\nEOF\n",
    "\"",
    "'",
    "\\",
    "\\\n",
    "`",
    "`\n",
    "\n",
    "\r\n",
    "\t",
    " ",
    "/",
    "ü",
    "\u{feff}",
    "=",
    ",",
];

fn assert_location_in_bounds(text: &str, diagnostic: &Diagnostic) {
    let Diagnostic { line, column, .. } = diagnostic;
    assert!(!diagnostic.message.is_empty());
    let source_line =
        text.split('\n').nth(line - 1).unwrap_or_else(|| panic!("{diagnostic} of {text:?}"));
    assert!((1..=source_line.chars().count() + 1).contains(column), "{diagnostic} of {text:?}");
}

fn assert_parsed_or_rejected(text: &str) {
    let file = match Dockerfile::parse("Dockerfile", text) {
        Ok(file) => file,
        Err(errors) => {
            assert!(!errors.as_slice().is_empty());
            return errors
                .as_slice()
                .iter()
                .for_each(|error| assert_location_in_bounds(text, error));
        }
    };
    let is_in =
        |location: &SourceLocation| assert_location_in_bounds(text, &location.error("here"));
    for stage in &file.stages {
        is_in(&stage.location);
        is_in(stage.base.location());
        stage.instructions.iter().for_each(|instruction| is_in(&instruction.location));
    }
    let options = PlanOptions::default();
    let plan = match file.plan(&options) {
        Ok(plan) => plan,
        Err(errors) => {
            return errors
                .as_slice()
                .iter()
                .for_each(|error| assert_location_in_bounds(text, error));
        }
    };
    assert_eq!(plan.order.last(), Some(&plan.target));
    match file.check(&plan, &options, &BTreeMap::new(), None) {
        Ok(warnings) => {
            warnings.iter().for_each(|warning| assert_location_in_bounds(text, &warning.diagnostic))
        }
        Err(errors) => {
            errors.as_slice().iter().for_each(|error| assert_location_in_bounds(text, error))
        }
    }
    for &number in &plan.order {
        let mut state = StageState::new(&plan.globals, RunConfig::new());
        for instruction in &file.stages[number].instructions {
            if let Err(error) = state.apply(instruction) {
                assert_location_in_bounds(text, &error);
            }
        }
    }
}

proptest! {
    #[test]
    fn arbitrary_text_is_parsed_or_rejected(text in "\\PC*") {
        assert_parsed_or_rejected(&text);
    }

    #[test]
    fn arbitrary_fragments_are_parsed_or_rejected(pieces in vec(select(FRAGMENTS), 0..40)) {
        assert_parsed_or_rejected(&pieces.concat());
        assert_parsed_or_rejected(&format!("FROM a\n{}", pieces.concat()));
    }

    /// Matching one directory at a time agrees with matching the full path, and a skipped directory
    /// contains only ignored paths.
    #[test]
    fn skipped_directory_contains_only_ignored_paths(
        patterns in vec("!?(\\*\\*/)?[ab*?]{1,2}(/[ab*]{1,2}){0,2}(/\\*\\*)?", 0..5),
        path in "[ab]{1,2}(/[ab]{1,2}){0,3}",
    ) {
        let ignore = Ignore::new(patterns.iter().map(String::as_str)).unwrap();
        let mut above = Matches::default();
        for (end, _) in path.match_indices('/') {
            above = ignore.matches(&path[..end], &above);
            if ignore.ignores_all_in(&path[..end], &above) {
                prop_assert!(ignore.ignores(&path), "{patterns:?} {path}");
            }
        }
        prop_assert_eq!(ignore.matches(&path, &above).is_ignored(), ignore.ignores(&path));
    }
}
