//! Runs the Playwright scripts in agent/dashboard/web/browser against a test cluster.

use std::path::PathBuf;

use crate::{Host, TestCluster, binary, workspace_root};

const CHROMIUM_PATHS: [&str; 2] = ["/usr/bin/chromium", "/usr/bin/google-chrome"];
const HOST_NUMBER: u8 = 50;

/// A cluster, and a host for the browser.
pub struct BrowserLab {
    /// The browser does not run on a node, because Chromium aborts its requests whenever a network
    /// interface or address appears.
    pub host: Host,
    pub cluster: TestCluster,
    chromium: PathBuf,
}

impl BrowserLab {
    /// Starts a cluster with one manager. Returns `None` if the test is skipped for lack of a browser.
    #[must_use]
    pub fn start(workers: u8) -> Option<Self> {
        Self::with_managers(1, workers)
    }

    /// Starts a cluster like [`Self::start`]. The browser connects to the first of the `managers`.
    #[must_use]
    pub fn with_managers(managers: u8, workers: u8) -> Option<Self> {
        let chromium = CHROMIUM_PATHS.into_iter().map(PathBuf::from).find(|path| path.exists());
        let has_browser = chromium.is_some() && web_dir().join("node_modules").exists();
        if shoal_prereq::lacks("Chromium and Playwright", has_browser) {
            return None;
        }
        let cluster = TestCluster::with_api(managers, workers);
        // A busy browser must not make a node miss its heartbeats.
        cluster.managers[0].must(&["cluster", "update", "--node-down-after", "60s"]);
        let host = cluster.switch.host(HOST_NUMBER);
        let _ = host.run("sysctl", &["-eqw", "net.ipv6.conf.up0.disable_ipv6=1"]);
        Some(Self { host, cluster, chromium: chromium? })
    }

    /// Runs a script and asserts that it succeeds.
    pub fn run(&self, script: &str, args: &[&str]) {
        self.run_with(script, args, &[]);
    }

    /// Runs a script with additional environment variables, and asserts that it succeeds.
    pub fn run_with(&self, script: &str, args: &[&str], env: &[(&str, &str)]) {
        let manager = &self.cluster.managers[0];
        let dir = manager.dir().join("browser");
        std::fs::create_dir_all(dir.join("backups")).unwrap();
        // scripts/common.sh creates this link, because sudo resets PATH.
        let node = workspace_root().join("target/tools/nodejs");
        let mut command = self.host.command(node.to_str().unwrap());
        command.arg(web_dir().join("browser").join(script)).args(args);
        command.env("SHOAL_HOST", format!("unix://{}", manager.socket().display()));
        command.env("HOME", &dir).env("TEST_DIR", &dir).env("TEST_URL", manager.api_url());
        command.env("TEST_CTL", binary("ctl")).env("TEST_CHROMIUM", &self.chromium);
        command.env("TEST_ADDRESS", self.host.address());
        command.envs(env.iter().copied());
        for (index, worker) in self.cluster.workers.iter().enumerate() {
            command.env(format!("TEST_PID_w{}", index + 1), worker.pid().to_string());
        }
        assert!(command.status().unwrap().success(), "{script} failed (see above)");
    }
}

fn web_dir() -> PathBuf {
    workspace_root().join("agent/dashboard/web")
}
