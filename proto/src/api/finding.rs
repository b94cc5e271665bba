//! Creating and displaying the findings of host checks.

use super::remedy::Advice;
use crate::v1::{ContainerSpec, Finding, FindingSeverity, HostCheck, HostFeature, NodeStatus};

impl HostCheck {
    /// Returns a finding about something that keeps containers or their traffic from working.
    pub fn error(self, problem: impl Into<String>, fix: impl Into<Advice>) -> Finding {
        self.finding(FindingSeverity::Error, problem.into(), fix.into())
    }

    /// Returns a finding about something that is impaired or at risk.
    pub fn warning(self, problem: impl Into<String>, fix: impl Into<Advice>) -> Finding {
        self.finding(FindingSeverity::Warning, problem.into(), fix.into())
    }

    /// Returns a finding that raises no alert.
    pub fn note(self, problem: impl Into<String>, fix: impl Into<Advice>) -> Finding {
        self.finding(FindingSeverity::Note, problem.into(), fix.into())
    }

    fn finding(self, severity: FindingSeverity, problem: String, fix: Advice) -> Finding {
        Finding {
            check: self.into(),
            severity: severity.into(),
            problem,
            fix: fix.text,
            remedies: fix.remedies,
            ..Finding::default()
        }
    }
}

impl Finding {
    /// Returns this finding as the reason why the host lacks `feature`.
    #[must_use]
    pub fn lacking(self, feature: HostFeature) -> Self {
        Self { feature: feature.into(), ..self }
    }

    /// Returns whether the finding fails the check.
    #[must_use]
    pub fn is_error(&self) -> bool {
        self.severity() == FindingSeverity::Error
    }

    /// Returns the problem and its fix on one line.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("{}; {}", self.problem, self.fix)
    }
}

impl NodeStatus {
    /// Returns the findings that the node has last reported.
    #[must_use]
    pub fn findings(&self) -> &[Finding] {
        self.warnings.as_ref().map_or(&[], |warnings| &warnings.findings)
    }
}

impl HostFeature {
    /// Returns the feature's name in a sentence such as "the node lacks memory limits".
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Unspecified => "an unknown feature",
            Self::MemoryLimits => "memory limits",
            Self::SwapLimits => "swap limits",
            Self::CpuLimits => "CPU limits",
            Self::Cpusets => "cpusets",
            Self::PidsLimits => "PID limits",
            Self::IoLimits => "I/O limits",
            Self::Pause => "the cgroup freezer",
            Self::UserNamespaces => "user namespaces",
            Self::Vxlan => "VXLAN",
            Self::Macvlan => "macvlan",
            Self::Ipvlan => "ipvlan",
            Self::Ipv6 => "IPv6",
            Self::Wireguard => "WireGuard",
            Self::Restic => "restic",
            Self::Git => "git",
        }
    }
}

impl ContainerSpec {
    /// Returns the features that enforce the container's limits. As in Docker, the container also
    /// runs without them.
    #[must_use]
    pub fn limit_features(&self) -> Vec<HostFeature> {
        let Some(limits) = &self.limits else { return Vec::new() };
        let has_io = limits.block_io.as_ref().is_some_and(|io| *io != Default::default());
        let all = [
            (
                HostFeature::MemoryLimits,
                limits.memory_bytes > 0 || limits.memory_reservation_bytes > 0,
            ),
            (HostFeature::SwapLimits, limits.memory_swap_bytes > 0),
            (
                HostFeature::CpuLimits,
                limits.nano_cpus > 0 || limits.cpu_quota > 0 || limits.cpu_shares > 0,
            ),
            (
                HostFeature::Cpusets,
                !limits.cpuset_cpus.is_empty() || !limits.cpuset_mems.is_empty(),
            ),
            (HostFeature::PidsLimits, limits.pids > 0),
            (HostFeature::IoLimits, has_io),
        ];
        all.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)).collect()
    }
}

/// Returns the lines that `agent --check` and `ctl node check` print for a host: each check with
/// "ok" or with its findings.
#[must_use]
pub fn report(findings: &[Finding]) -> Vec<String> {
    let mut lines = Vec::new();
    for check in (0..).map_while(|number: i32| HostCheck::try_from(number).ok()) {
        // The checks of a later release are read as unspecified.
        let is_known = check != HostCheck::Unspecified;
        let name = if is_known { check.name() } else { "other".to_owned() };
        let mut own = findings.iter().filter(|finding| finding.check() == check).peekable();
        if is_known && own.peek().is_none() {
            lines.push(format!("{name:<11}ok"));
        }
        for finding in own {
            lines.push(format!("{name:<11}{}: {}", finding.severity().name(), finding.problem));
            lines.push(format!("{:<11}fix: {}", "", finding.fix));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_lists_every_check_and_each_fix() {
        let later = Finding { check: 999, ..HostCheck::Kernel.note("new", "wait") };
        let text = report(&[HostCheck::Disk.error("full", "free space"), later]).join("\n");
        assert!(text.starts_with("other      note: new\n"), "{text}");
        assert!(
            text.contains("ok\ndisk       error: full\n           fix: free space\n"),
            "{text}"
        );
        assert!(text.ends_with("container  ok"), "{text}");
    }
}
