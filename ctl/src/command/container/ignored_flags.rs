//! Docker container options that are accepted for compatibility but ignored, in some cases with a
//! warning.

use clap::Args;

use crate::ui::output;

#[derive(Debug, Args)]
pub(super) struct IgnoredFlags {
    #[arg(long, hide = true, value_name = "NAME")]
    runtime: Option<String>,
    #[arg(long, hide = true)]
    disable_content_trust: bool,
    /// As in Compose; no dependency is started anyway
    #[arg(long, hide = true)]
    no_deps: bool,
    #[arg(long, hide = true)]
    quiet_pull: bool,
    #[arg(long, hide = true, value_name = "SIZE")]
    kernel_memory: Option<String>,
    #[arg(long, hide = true, value_name = "MICROSECONDS")]
    cpu_rt_period: Option<u64>,
    #[arg(long, hide = true, value_name = "MICROSECONDS")]
    cpu_rt_runtime: Option<u64>,
    /// Volume driver (only "local" is supported)
    #[arg(long, hide = true, value_parser = ["local"])]
    volume_driver: Option<String>,
    /// Container isolation technology (only "default" on Linux)
    #[arg(long, hide = true, value_parser = ["", "default"])]
    isolation: Option<String>,
}

impl IgnoredFlags {
    /// Prints a warning for each ignored option that is set.
    pub(super) fn warn(&self) {
        for (is_given, warning) in [
            (
                self.runtime.is_some(),
                "--runtime has no effect: the agent uses its built-in runtime",
            ),
            (
                self.kernel_memory.is_some(),
                "--kernel-memory has no effect: the kernel has removed this limit",
            ),
            (
                self.cpu_rt_period.is_some() || self.cpu_rt_runtime.is_some(),
                "--cpu-rt-period and --cpu-rt-runtime have no effect: container cgroups have no \
                 real-time CPU budget",
            ),
        ] {
            if is_given {
                output::note(format_args!("warning: {warning}"));
            }
        }
    }
}
