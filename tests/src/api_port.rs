//! Reaches test agents through their API port, with a token.

use std::fs::File;
use std::os::fd::AsFd as _;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use shoal_rpc::client::{Client, ReadConsistency, Target};

use crate::{Agent, Host, Output, TestCluster, binary};

/// The agent flags that open the port of [`Agent::api_url`].
pub const API_FLAGS: &[&str] = &["--api-listen", "0.0.0.0:2378"];

impl TestCluster {
    /// Starts a cluster like [`Self::start`], with [`API_FLAGS`] on every node.
    #[must_use]
    pub fn with_api(managers: u8, workers: u8) -> Self {
        Self::start_with(managers, workers, API_FLAGS)
    }
}

impl Host {
    /// Runs `work` on a thread in the host's network namespace.
    pub fn block_on<T: Send>(&self, work: impl AsyncFnOnce() -> T + Send) -> T {
        let namespace = File::open(self.namespace()).unwrap();
        let run = move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(work())
        };
        std::thread::scope(|scope| scope.spawn(run).join().unwrap())
    }
}

impl Agent {
    #[must_use]
    pub fn api_url(&self) -> String {
        format!("https://{}:2378", self.host.address())
    }

    /// Runs `ctl token create` with `options` and returns the token.
    #[must_use]
    pub fn create_token(&self, name: &str, options: &[&str]) -> String {
        self.must(&[&["token", "create", name, "-q"], options].concat()).trim().to_owned()
    }

    /// Writes the cluster's root CA to a file and returns its path.
    #[must_use]
    pub fn ca_file(&self) -> String {
        self.file("cluster-ca.pem", &self.must(&["cluster", "ca"]))
    }

    /// Runs `ctl` against the API port, from the node's own network namespace.
    #[must_use]
    pub fn ctl_with_token(&self, token: &str, args: &[&str]) -> Output {
        let mut ctl = self.host.command(binary("ctl").to_str().unwrap());
        ctl.env("SHOAL_HOST", self.api_url()).env("SHOAL_TOKEN", token);
        Output::of(ctl.env("DOCKER_CONFIG", self.docker_config()).args(args))
    }

    /// Runs `work` with a client of the API port, from the node's own network namespace.
    pub fn with_api_client<T: Send>(
        &self,
        token: &str,
        work: impl AsyncFnOnce(Client) -> T + Send,
    ) -> T {
        let target = Target { hosts: self.api_url(), token: Some(token.to_owned()), ca_file: None };
        self.host.block_on(async move || {
            work(target.connect(ReadConsistency { stale: false }).await.unwrap()).await
        })
    }
}
