//! Lint checks for common Dockerfile mistakes. The rules and their names follow BuildKit
//! (docs.docker.com/reference/build-checks). The `# check=` directive skips rules or turns warnings
//! into errors.

mod file_rules;
mod stage_rules;

use std::collections::BTreeMap;

use crate::diagnostic::{Diagnostic, Errors, MAX_DIAGNOSTICS, SourceLocation};
use crate::directive::Checks;
use crate::{Dockerfile, Ignore, Plan, PlanOptions, RunConfig};

/// Build argument that overrides the `# check=` directive.
const CHECK_BUILD_ARG: &str = "BUILDKIT_DOCKERFILE_CHECK";

/// A lint warning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// The BuildKit rule name, such as `JSONArgsRecommended`.
    pub rule: &'static str,
    /// The problem, without the rule name or the source location.
    pub message: String,
    /// The source location and message. The message starts with the rule name.
    pub diagnostic: Diagnostic,
}

impl Dockerfile {
    /// Lints the Dockerfile and the stages that `plan` requires.
    ///
    /// `bases` maps stage indexes to base image configs. Undefined variables are not reported for a
    /// stage whose base config is missing. `ignore` holds the context's `.dockerignore` rules.
    ///
    /// # Errors
    ///
    /// Returns the warnings as errors if `# check=` or `BUILDKIT_DOCKERFILE_CHECK` sets
    /// `error=true`. Also fails if that build argument is invalid.
    pub fn check(
        &self,
        plan: &Plan,
        options: &PlanOptions,
        bases: &BTreeMap<usize, RunConfig>,
        ignore: Option<&Ignore>,
    ) -> Result<Vec<Warning>, Errors> {
        let overrides =
            options.arguments.get(CHECK_BUILD_ARG).map(|text| Checks::parse(text)).transpose();
        let overrides = overrides.map_err(|reason| {
            self.stages[0].location.error(format!("--build-arg {CHECK_BUILD_ARG}: {reason}"))
        })?;
        let checks = overrides.as_ref().unwrap_or(&self.checks);

        let mut log = WarningLog { checks, warnings: Vec::new() };
        file_rules::check(self, plan, options, &mut log);
        stage_rules::check(self, plan, bases, ignore, &mut log);
        let mut warnings = log.warnings;
        warnings.sort_by_key(|warning| (warning.diagnostic.line, warning.diagnostic.column));

        if !checks.error {
            return Ok(warnings);
        }
        let mut errors = Errors::default();
        warnings.into_iter().for_each(|warning| errors.push(warning.diagnostic));
        errors.into_result(Vec::new())
    }
}

struct WarningLog<'a> {
    checks: &'a Checks,
    warnings: Vec<Warning>,
}

impl WarningLog<'_> {
    /// Records a warning if `rule` is enabled. `comments` are the comment lines above the
    /// instruction.
    fn warn(
        &mut self,
        rule: &'static str,
        place: &SourceLocation,
        comments: &[String],
        message: impl FnOnce() -> String,
    ) {
        let is_experimental = rule == "InvalidDefinitionDescription";
        if self.warnings.len() < MAX_DIAGNOSTICS
            && self.checks.is_enabled(rule, is_experimental, comments)
        {
            let message = message();
            let diagnostic = place.error(format!("{rule}: {message}"));
            self.warnings.push(Warning { rule, message, diagnostic });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_arg_overrides_check_directive() {
        let rules = |own: &str, overrides: Option<&str>| {
            let text = format!("# check={own}\nFROM scratch as base\ncopy a .\n");
            let file = Dockerfile::parse("Dockerfile", &text).unwrap();
            let overrides =
                overrides.map(|overrides| (CHECK_BUILD_ARG.to_owned(), overrides.to_owned()));
            let options = PlanOptions {
                arguments: overrides.into_iter().collect(),
                ..PlanOptions::default()
            };
            let plan = file.plan(&options).unwrap();
            let checked = file.check(&plan, &options, &BTreeMap::new(), None);
            checked.map(|all| all.into_iter().map(|warning| warning.rule).collect::<Vec<_>>())
        };
        let casing = "ConsistentInstructionCasing";
        assert_eq!(rules("skip=all", None).unwrap(), Vec::<&str>::new());
        assert_eq!(rules("skip=all", Some("skip=FromAsCasing")).unwrap(), [casing]);
        assert_eq!(rules("error=true", Some("skip=all")).unwrap(), Vec::<&str>::new());
        assert!(rules("skip=all", Some("error=true")).is_err());
        let wrong = rules("skip=all", Some("x=y")).unwrap_err().to_string();
        assert!(wrong.contains("--build-arg BUILDKIT_DOCKERFILE_CHECK"), "{wrong}");
    }

    #[test]
    fn warns_about_ignored_source_unless_reincluded() {
        for (ignore, source, expect_warning) in [
            ("sub", "sub/a", true),
            ("sub\n!sub/b", "sub/a", true),
            ("sub\n!other", "sub/a", true),
            ("!sub/b\nsub", "sub/a", true),
            ("sub\n!sub/a", "sub", false),
            ("sub\n!sub/a", "sub/a", false),
            ("sub\n!sub/a", "sub/*", false),
            ("sub\n!sub/a", ".", false),
        ] {
            let text = format!("FROM scratch\nCOPY {source} /\n");
            let file = Dockerfile::parse("Dockerfile", &text).unwrap();
            let (options, own) = (PlanOptions::default(), Ignore::parse("", ignore).unwrap());
            let plan = file.plan(&options).unwrap();
            let warnings = file.check(&plan, &options, &BTreeMap::new(), Some(&own)).unwrap();
            assert_eq!(
                !warnings.is_empty(),
                expect_warning,
                "{source} by {ignore:?}: {warnings:?}"
            );
        }
    }
}
