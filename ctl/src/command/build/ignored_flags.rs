//! Options of `docker build` and `docker buildx build` that are accepted for compatibility but
//! ignored. Those that would change the result print a warning.

use clap::Args;

use crate::ui::output;

#[derive(Debug, Args)]
pub(super) struct IgnoredFlags {
    // Steps leave no intermediate containers, and their results stay cached while disk space
    // allows.
    #[arg(long, hide = true)]
    rm: bool,
    #[arg(long, hide = true)]
    force_rm: bool,
    // The agent reads the context in place.
    #[arg(long, hide = true)]
    compress: bool,
    #[arg(long, hide = true)]
    disable_content_trust: bool,
    /// Container isolation technology (only "default" on Linux)
    #[arg(long, hide = true, value_parser = ["", "default"])]
    isolation: Option<String>,
    #[arg(long, hide = true, value_name = "NAME")]
    builder: Option<String>,
    #[arg(long, hide = true)]
    squash: bool,
    #[arg(long, hide = true, value_name = "ATTESTATION")]
    attest: Vec<String>,
    #[arg(long, hide = true, value_name = "ATTESTATION")]
    provenance: Option<String>,
    #[arg(long, hide = true, value_name = "ATTESTATION")]
    sbom: Option<String>,
    #[arg(long, hide = true, value_name = "ANNOTATION")]
    annotation: Vec<String>,
    #[arg(long, hide = true, value_name = "OPTION")]
    security_opt: Vec<String>,
}

impl IgnoredFlags {
    /// Prints a warning for each ignored option that is set.
    pub(super) fn warn(&self) {
        self.warnings().iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    }

    fn warnings(&self) -> Vec<&'static str> {
        let is_wanted = |attestation: &Option<String>| {
            !matches!(attestation.as_deref(), None | Some("false" | ""))
        };
        let all = [
            (
                self.builder.as_deref().is_some_and(|name| !matches!(name, "" | "default")),
                "--builder has no effect: builds run on the connected agent",
            ),
            (
                self.squash,
                "--squash has no effect: for a single-layer image, use COPY --from in a final \
                 stage",
            ),
            (
                !self.attest.is_empty() || is_wanted(&self.provenance) || is_wanted(&self.sbom),
                "--attest, --provenance and --sbom have no effect: attestations are not generated",
            ),
            (!self.annotation.is_empty(), "--annotation has no effect: use --label instead"),
            (
                !self.security_opt.is_empty(),
                "--security-opt has no effect: use RUN --security=insecure together with --allow",
            ),
        ];
        all.into_iter().filter(|(is_given, _)| *is_given).map(|(_, warning)| warning).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::IgnoredFlags;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        ignored: IgnoredFlags,
    }

    #[test]
    fn warns_once_per_significant_ignored_flag() {
        let notes = |line: &str| Line::parse_from(line.split(' ')).ignored.warnings().len();
        assert_eq!(
            notes("build --rm --force-rm --provenance=false --sbom false --builder default"),
            0
        );
        assert_eq!(notes("build --squash --sbom true --provenance mode=max"), 2);
    }
}
