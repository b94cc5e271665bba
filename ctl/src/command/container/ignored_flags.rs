//! Options of Docker's that mean nothing here. They are taken, so that a line with them runs, and say so.

use clap::Args;

use crate::ui::output;

#[derive(Debug, Args)]
pub(super) struct Moot {
    #[arg(long, hide = true, value_name = "NAME")]
    runtime: Option<String>,
    #[arg(long, hide = true)]
    disable_content_trust: bool,
    #[arg(long, hide = true, value_name = "SIZE")]
    kernel_memory: Option<String>,
    #[arg(long, hide = true, value_name = "MICROSECONDS")]
    cpu_rt_period: Option<u64>,
    #[arg(long, hide = true, value_name = "MICROSECONDS")]
    cpu_rt_runtime: Option<u64>,
    /// There is one kind of volume
    #[arg(long, hide = true, value_parser = ["local"])]
    volume_driver: Option<String>,
    /// As on any Linux
    #[arg(long, hide = true, value_parser = ["", "default"])]
    isolation: Option<String>,
}

impl Moot {
    /// Notes, one for each that was given.
    pub(super) fn tell(&self) {
        for (is_given, what) in [
            (self.runtime.is_some(), "--runtime has no effect: the agent runs containers itself"),
            (
                self.kernel_memory.is_some(),
                "--kernel-memory has no effect: the kernel has it no more",
            ),
            (
                self.cpu_rt_period.is_some() || self.cpu_rt_runtime.is_some(),
                "--cpu-rt-period and --cpu-rt-runtime have no effect: no group here has real time of its own",
            ),
        ] {
            if is_given {
                output::note(format_args!("warning: {what}"));
            }
        }
    }
}
