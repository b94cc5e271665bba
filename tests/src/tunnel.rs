//! Inspects and breaks the WireGuard tunnel of a test node.

use std::path::PathBuf;

use crate::bench_stats::processes;
use crate::{Agent, Output};

impl Agent {
    fn tunnel_namespace(&self) -> PathBuf {
        self.dir().join("run/network/tunnel")
    }

    /// Runs a command in the tunnel's network namespace and returns its trimmed output.
    pub fn in_tunnel(&self, program: &str, args: &[&str]) -> String {
        let mut command = self.on_node("nsenter");
        command.arg(format!("--net={}", self.tunnel_namespace().display())).arg(program);
        Output::of(command.args(args)).stdout.trim().to_owned()
    }

    /// Returns the name of the WireGuard interface, or an empty string if there is none.
    #[must_use]
    pub fn tunnel_device(&self) -> String {
        let links = self.in_tunnel("ip", &["-br", "link"]);
        links.split_whitespace().find(|word| word.starts_with("shoalwg")).unwrap_or("").to_owned()
    }

    /// Returns one field of `wg show`.
    #[must_use]
    pub fn wireguard(&self, field: &str) -> String {
        self.in_tunnel("wg", &["show", &self.tunnel_device(), field])
    }

    /// Returns the PID of the node's wireguard-go, if it runs.
    #[must_use]
    pub fn wireguard_go(&self) -> Option<u32> {
        let device = Some(self.tunnel_device()).filter(|device| !device.is_empty())?;
        processes(&["--foreground", &device]).first().copied()
    }

    /// Kills wireguard-go, or deletes the kernel's interface.
    pub fn break_tunnel(&self) {
        match self.wireguard_go() {
            Some(pid) => self.in_tunnel("kill", &["-9", &pid.to_string()]),
            None => self.in_tunnel("ip", &["link", "delete", &self.tunnel_device()]),
        };
    }

    /// Removes the tunnel, which outlives the agent.
    pub(crate) fn remove_tunnel(&self) {
        if self.tunnel_namespace().exists() {
            self.in_tunnel("ip", &["link", "delete", &self.tunnel_device()]);
            let _ = self.on_node("umount").arg("-l").arg(self.tunnel_namespace()).output();
        }
    }
}
