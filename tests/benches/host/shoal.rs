//! The system under test: a release build of the agent on an isolated host.

use std::path::{Path, PathBuf};

use shoal_tests::{Agent, Host, bench_stats};

pub(crate) struct Shoal {
    agent: Agent,
    file: String,
}

const FILE: &str = "services:\n  web:\n    image: shoal-hello\n    command: /hello counter\n";

impl Shoal {
    pub(crate) fn start() -> Self {
        let agent = Agent::start();
        agent.import_hello();
        let file = agent.file("bench.yml", FILE);
        Self { agent, file }
    }

    pub(crate) fn docker_socket(&self) -> PathBuf {
        self.agent.docker_socket()
    }

    pub(crate) fn host(&self) -> &Host {
        &self.agent.host
    }

    pub(crate) fn must(&self, args: &[&str]) -> String {
        self.agent.must(args)
    }

    /// Deploys the compose file `text` as the stack that [`Self::remove`] removes.
    pub(crate) fn deploy_file(&self, text: &str) {
        let file = self.agent.file("custom.yml", text);
        self.agent.must(&["stack", "deploy", "-f", &file, "bench", "--timeout", "300s"]);
    }

    pub(crate) fn deploy(&self) {
        self.agent.must(&["stack", "deploy", "-f", &self.file, "bench", "--detach"]);
        self.wait_for(1);
    }

    /// Polls like the Docker baseline, so that both sides pay for the polling.
    fn wait_for(&self, replicas: u32) {
        let wanted = format!("{replicas}/{replicas}");
        bench_stats::wait("the tasks run", || {
            self.must(&["service", "ls", "--format", "{{.Replicas}}"]).trim() == wanted
        });
    }

    pub(crate) fn remove(&self) {
        self.agent.must(&["stack", "rm", "bench"]);
    }

    /// Scales the service and waits for it to converge.
    pub(crate) fn scale(&self, replicas: u32) {
        self.agent.must(&["service", "scale", "-d", &format!("bench_web={replicas}")]);
        self.wait_for(replicas);
        if replicas == 1 {
            bench_stats::wait("the other containers are gone", || {
                self.must(&["ps", "-q"]).lines().count() == 1
            });
        }
    }

    pub(crate) fn pull(&self, image: &str) {
        self.agent.must(&["image", "pull", "-q", image]);
    }

    pub(crate) fn push(&self, image: &str) {
        self.agent.must(&["image", "push", "-q", image]);
    }

    pub(crate) fn import(&self, archive: &Path, name: &str) {
        self.agent.must(&["image", "import", archive.to_str().unwrap(), name]);
    }

    pub(crate) fn remove_image(&self, image: &str) {
        self.agent.must(&["image", "rm", image]);
    }

    /// Imports the busybox base image and returns the path of its archive.
    pub(crate) fn import_busybox(&self) -> String {
        self.agent.import_busybox();
        self.agent.dir().join("busybox.tar").display().to_string()
    }

    pub(crate) fn build(&self, context: &Path, argument: &str) {
        let context = context.to_str().unwrap();
        self.agent.must(&["build", "-q", "--build-arg", argument, "-t", "bench", context]);
    }

    /// Starts the container used by the exec benchmark.
    pub(crate) fn run_in_background(&self) {
        self.agent.must(&["run", "-d", "--name", "bench", "shoal-hello", "/hello", "counter"]);
    }

    pub(crate) fn run_to_completion(&self) {
        // Without arguments, the example prints its usage and exits with code 2.
        assert_eq!(self.agent.ctl(&["run", "--rm", "shoal-hello", "/hello"]).code, 2);
    }

    pub(crate) fn exec(&self) {
        assert_eq!(self.agent.ctl(&["exec", "bench", "/hello"]).code, 2);
    }

    /// Starts `count` containers concurrently. Returns the total time and the slowest start, in
    /// seconds.
    pub(crate) fn start_many(&self, count: usize) -> (f64, f64) {
        let names: Vec<String> = (0..count).map(|number| format!("many{number}")).collect();
        for name in &names {
            self.agent.must(&["create", "--name", name, "shoal-hello", "/hello", "counter"]);
        }
        let started = std::time::Instant::now();
        let times: Vec<f64> = std::thread::scope(|scope| {
            let starts: Vec<_> = names
                .iter()
                .map(|name| {
                    scope.spawn(move || {
                        bench_stats::seconds(|| drop(self.agent.must(&["start", name])))
                    })
                })
                .collect();
            starts.into_iter().map(|start| start.join().unwrap()).collect()
        });
        let total = started.elapsed().as_secs_f64();
        for name in &names {
            self.agent.must(&["rm", "-f", name]);
        }
        (total, times.into_iter().fold(0.0, f64::max))
    }

    fn dir(&self) -> String {
        self.agent.dir().display().to_string()
    }

    pub(crate) fn rss_megabytes(&self) -> f64 {
        bench_stats::rss_megabytes(&[vec![self.agent.pid()], self.agent.proxies()].concat())
    }

    /// Returns the agent's memory growth during `work`, in megabytes.
    pub(crate) fn growth_megabytes(&self, work: impl FnOnce()) -> f64 {
        bench_stats::growth_megabytes(self.agent.pid(), work)
    }

    pub(crate) fn shim_private_kilobytes(&self) -> f64 {
        bench_stats::private_kilobytes(&bench_stats::processes(&["shoal-shim", &self.dir()]))
    }

    pub(crate) fn shim_pss_kilobytes(&self) -> f64 {
        bench_stats::proportional_kilobytes(&bench_stats::processes(&["shoal-shim", &self.dir()]))
    }
}
