//! Options of `docker build` and `docker buildx build` that mean nothing here. They are taken, so that a line with them
//! runs, and say so.

use clap::Args;

use crate::ui::output;

#[derive(Debug, Args)]
pub(super) struct Moot {
    // Steps leave nothing anyway, and their results are kept as long as there is room.
    #[arg(long, hide = true)]
    rm: bool,
    #[arg(long, hide = true)]
    force_rm: bool,
    // The agent reads the files where they are.
    #[arg(long, hide = true)]
    compress: bool,
    #[arg(long, hide = true)]
    disable_content_trust: bool,
    /// As on any Linux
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
    #[arg(short, long, hide = true, value_name = "SIZE")]
    memory: Option<String>,
    #[arg(long, hide = true, value_name = "SIZE", allow_hyphen_values = true)]
    memory_swap: Option<String>,
    #[arg(short, long, hide = true, value_name = "WEIGHT")]
    cpu_shares: Option<String>,
    #[arg(long, hide = true, value_name = "MICROSECONDS")]
    cpu_period: Option<String>,
    #[arg(long, hide = true, value_name = "MICROSECONDS")]
    cpu_quota: Option<String>,
    #[arg(long, hide = true, value_name = "CPUS")]
    cpuset_cpus: Option<String>,
    #[arg(long, hide = true, value_name = "NODES")]
    cpuset_mems: Option<String>,
    #[arg(long, hide = true, value_name = "GROUP")]
    cgroup_parent: Option<String>,
    #[arg(long, hide = true, value_name = "OPTION")]
    security_opt: Vec<String>,
}

impl Moot {
    /// Notes, one for each that was given.
    pub(super) fn tell(&self) {
        self.notes().iter().for_each(|what| output::note(format_args!("warning: {what}")));
    }

    fn notes(&self) -> Vec<&'static str> {
        let is_wanted = |attestation: &Option<String>| {
            !matches!(attestation.as_deref(), None | Some("false" | ""))
        };
        let limits = [
            &self.memory,
            &self.memory_swap,
            &self.cpu_shares,
            &self.cpu_period,
            &self.cpu_quota,
            &self.cpuset_cpus,
            &self.cpuset_mems,
            &self.cgroup_parent,
        ];
        let all = [
            (
                self.builder.as_deref().is_some_and(|name| !matches!(name, "" | "default")),
                "--builder has no effect: the agent that is asked builds",
            ),
            (
                self.squash,
                "--squash has no effect: COPY --from into a last stage makes an image of one layer",
            ),
            (
                !self.attest.is_empty() || is_wanted(&self.provenance) || is_wanted(&self.sbom),
                "--attest, --provenance and --sbom have no effect: no attestation is made",
            ),
            (
                !self.annotation.is_empty(),
                "--annotation has no effect: a label (--label) is found by everybody",
            ),
            (
                limits.into_iter().any(Option::is_some),
                "limits of memory and processors have no effect on builds: their steps share what the node has",
            ),
            (
                !self.security_opt.is_empty(),
                "--security-opt has no effect: a step asks by RUN --security=insecure, and --allow lets it",
            ),
        ];
        all.into_iter().filter(|(is_given, _)| *is_given).map(|(_, what)| what).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::Moot;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        moot: Moot,
    }

    #[test]
    fn what_changes_nothing_is_told_once_and_what_nobody_misses_is_not() {
        let notes = |line: &str| Line::parse_from(line.split(' ')).moot.notes().len();
        assert_eq!(
            notes("build --rm --force-rm --provenance=false --sbom false --builder default"),
            0
        );
        assert_eq!(notes("build --memory 1g -c 512 --squash --provenance mode=max"), 3);
    }
}
