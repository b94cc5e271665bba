//! Tests of retention on real files, with a simulated clock.

use shoal_proto::api::time::timestamp;

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

struct Fixture {
    dir: tempfile::TempDir,
    logs: TaskLogs,
    driver: LogDriver,
    now: SystemTime,
    runs: u32,
}

impl Fixture {
    fn new(size: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let logs = TaskLogs::open(dir.path().to_owned());
        let options = [("retention-size".to_owned(), size.to_owned())].into();
        let driver = LogDriver { options, ..LogDriver::default() };
        Self { dir, logs, driver, now: SystemTime::UNIX_EPOCH, runs: 0 }
    }

    /// Starts a task that writes about `bytes` bytes and a last line, and returns its ID.
    fn start(&mut self, service: &str, bytes: usize) -> String {
        self.runs += 1;
        let id = format!("task{}", self.runs);
        let task = Task { id: id.clone(), service_id: service.to_owned(), ..Task::default() };
        self.logs.register(&task, &self.driver, self.now);
        let dir = self.dir.path().join(&id);
        fs::write(dir.join("log.1"), "some line\n".repeat(bytes / 10)).unwrap();
        fs::write(dir.join("log"), "last\n").unwrap();
        self.now += Duration::from_secs(1);
        id
    }

    fn run(&mut self, service: &str, bytes: usize, state: TaskState) -> String {
        let id = self.start(service, bytes);
        let since = Some(timestamp(self.now));
        let status = TaskStatus { state: state.into(), since, ..TaskStatus::default() };
        assert!(self.logs.retain(&id, &status, self.now));
        id
    }

    fn has(&self, task: &str) -> bool {
        self.dir.path().join(task).join("log").exists()
    }

    fn used(&self) -> u64 {
        let dirs = fs::read_dir(self.dir.path()).unwrap().flatten();
        dirs.map(|dir| budget::cost(files::size(&dir.path()))).sum()
    }

    fn restart_agent(&mut self) {
        self.logs = TaskLogs::open(self.dir.path().to_owned());
    }
}

#[test]
fn crash_loops_keep_their_first_failures_and_the_newest_logs() {
    let mut node = Fixture::new("256k");
    let mut first_failures = Vec::new();
    // A service can also loop with exit code 0.
    for state in [TaskState::Failed, TaskState::Complete] {
        let stopped = node.run("app", 100, TaskState::Shutdown);
        first_failures.push(node.run("app", 1 << 20, state));
        for _ in 0..30 {
            let newest = node.run("app", 100, state);
            node.logs.evict(u64::MAX, node.now);
            assert!(node.has(&newest) && node.used() <= 256 << 10);
        }
        assert!(first_failures.iter().all(|task| node.has(task)) && !node.has(&stopped));
        node.restart_agent();
    }
}

#[test]
fn noisy_service_evicts_only_its_own_logs() {
    let mut node = Fixture::new("1g");
    let quiet = [(); 5].map(|()| node.run("quiet", 1000, TaskState::Shutdown));
    for _ in 0..5 {
        node.run("noisy", 1 << 20, TaskState::Failed);
        node.logs.evict(512 << 10, node.now);
        assert!(node.used() <= 512 << 10);
    }
    assert_eq!(quiet.map(|task| files::size(&node.dir.path().join(task))), [1005; 5]);
}

#[test]
fn logs_of_removed_tasks_expire_after_seven_days() {
    let mut node = Fixture::new("1g");
    let running = node.start("web", 100);
    let removed = node.run("job", 100, TaskState::Failed);
    node.restart_agent();
    assert_eq!(node.logs.evict(u64::MAX, node.now + 6 * DAY), Some(DAY));
    assert!(node.has(&removed));
    assert_eq!(node.logs.evict(u64::MAX, node.now + 7 * DAY), None);
    assert!(!node.has(&removed) && node.has(&running));
    assert_eq!(*node.logs.services().borrow(), BTreeSet::from(["web".to_owned()]));
}

#[test]
fn logs_of_a_removed_service_wait_an_hour_for_their_readers() {
    let mut node = Fixture::new("1g");
    let services = ["unread", "done", "stalled"].map(String::from);
    let tasks = services.each_ref().map(|service| node.run(service, 100, TaskState::Shutdown));
    let finishing = node.logs.hold(tasks[1..].to_vec());
    let _stalled = node.logs.hold(tasks[2..].to_vec());
    let now = node.now + DAY;
    node.logs.discard(&services, now);
    let kept = || tasks.each_ref().map(|task| node.has(task));
    assert_eq!(node.logs.evict(u64::MAX, now), Some(READERS_TIMEOUT));
    assert_eq!(kept(), [false, true, true]);

    drop(finishing);
    node.logs.evict(u64::MAX, now);
    assert_eq!(kept(), [false, false, true]);
    assert_eq!(node.logs.evict(u64::MAX, now + READERS_TIMEOUT), None);
    assert_eq!(node.used(), 0);
}

#[test]
fn limits_of_the_newest_task_apply_to_older_logs() {
    let mut node = Fixture::new("1g");
    let old = node.run("web", 100, TaskState::Shutdown);
    node.driver.options.insert("retention-time".to_owned(), "30d".to_owned());
    node.start("web", 100);
    node.logs.evict(u64::MAX, node.now + 29 * DAY);
    assert!(node.has(&old));
}
