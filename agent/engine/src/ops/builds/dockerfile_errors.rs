//! Adds source excerpts to Dockerfile errors.

use shoal_image::build::BuildError;
use shoal_proto::text::diagnostic::Diagnostic;
use shoal_proto::text::dockerfile_snippet::excerpt;

/// Limit on all excerpts of one error, which has to fit into a response header.
const MAX_EXCERPT_BYTES: usize = 64 << 10;

/// Adds the surrounding lines of `dockerfile` to each diagnostic in `error` that is located in the
/// file `name`.
pub(super) fn annotate(error: BuildError, name: &str, dockerfile: &str) -> BuildError {
    let mut budget = MAX_EXCERPT_BYTES;
    let mut expand = |mut diagnostic: Diagnostic| {
        if diagnostic.file == name {
            let lines = excerpt(dockerfile, diagnostic.line, diagnostic.column).join("\n");
            if (1..=budget).contains(&lines.len()) {
                budget -= lines.len();
                diagnostic.message = format!("{}\n{lines}", diagnostic.message);
                diagnostic.source_line.clear();
            }
        }
        diagnostic
    };
    match error {
        BuildError::Dockerfile(errors) => {
            let errors: Vec<_> = errors.as_slice().iter().cloned().map(expand).collect();
            BuildError::Dockerfile(errors.into())
        }
        BuildError::RegistryUnavailable(about) => BuildError::RegistryUnavailable(expand(about)),
        BuildError::Temporary(cause) => {
            BuildError::Temporary(Box::new(annotate(*cause, name, dockerfile)))
        }
        BuildError::Step(diagnostic) => BuildError::Step(expand(diagnostic)),
        BuildError::Command { diagnostic, output } => {
            BuildError::Command { diagnostic: expand(diagnostic), output }
        }
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnostic(file: &str, line: usize, column: usize, message: &str) -> Diagnostic {
        Diagnostic {
            file: file.to_owned(),
            line,
            column,
            message: message.to_owned(),
            source_line: "replaced".to_owned(),
        }
    }

    const FILE: &str = "FROM busybox\nARG A\nRUN make \\\n    all\nCMD x\nUSER 1\nENV A=b\n";

    #[test]
    fn marks_entire_instruction() {
        let diagnostic = diagnostic("Dockerfile", 3, 1, "RUN make all: exit code 2");
        let error = BuildError::Command { diagnostic, output: "more".to_owned() };
        let shown = "Dockerfile:3:1: RUN make all: exit code 2
   1 | FROM busybox
   2 | ARG A
 > 3 | RUN make \\
 > 4 |     all
   5 | CMD x
   6 | USER 1
";
        let message = annotate(error, "Dockerfile", FILE).to_string();
        assert!(message.starts_with(shown) && message.ends_with("\nmore"), "{message}");
    }

    #[test]
    fn marks_column() {
        let shown = "a/Dockerfile:7:5: no
   5 | CMD x
   6 | USER 1
 > 7 | ENV A=b
     |     ^";
        let error = BuildError::Dockerfile(diagnostic("a/Dockerfile", 7, 5, "no").into());
        assert_eq!(annotate(error, "a/Dockerfile", FILE).to_string(), shown);
    }

    #[test]
    fn keeps_message_without_location() {
        for error in [
            BuildError::Context("Dockerfile:3:1: x".to_owned()),
            diagnostic("other", 3, 1, "x").into(),
        ] {
            assert_eq!(annotate(error.clone(), "Dockerfile", FILE).to_string(), error.to_string());
        }
    }
}
