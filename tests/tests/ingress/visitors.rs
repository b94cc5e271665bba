//! A client that keeps requesting the same pages, whatever their status.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::Read;
use std::process::{Child, Stdio};

use shoal_tests::{Agent, Host};

/// The running client. It ends when it is dropped, which closes its input.
pub(super) struct Visitors(Child);

impl Visitors {
    /// Requests each of the `urls`, given as `HOST/PATH`, from each node `rate` times a second. Returns
    /// once the application has answered each of them ten times.
    pub(super) fn start(from: &Host, nodes: &[&Agent], urls: &[&str], rate: u32) -> Self {
        let addresses: Vec<&str> = nodes.iter().map(|node| node.host.address()).collect();
        let mut python = from.command("python3");
        python.args(["-c", include_str!("visitors.py"), &rate.to_string(), &addresses.join(",")]);
        python.args(urls).stdin(Stdio::piped()).stdout(Stdio::piped());

        let mut visitors = Self(python.spawn().unwrap());
        visitors.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        visitors
    }

    /// Stops the client, and returns the number of responses by status.
    pub(super) fn finish(self) -> BTreeMap<u16, u64> {
        serde_json::from_slice(&self.0.wait_with_output().unwrap().stdout).unwrap()
    }
}
