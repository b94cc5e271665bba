//! PostgreSQL with a continuous backup, as the service `app_db` with the volume `app_data`.

mod destination;
mod image;

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, fs, thread};

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    Alert, AlertCondition, GetClusterStatusRequest, GetClusterStatusResponse, RestoreWindow,
    RestoreWindowState,
};

pub use self::destination::{Destination, Repository, Storage};
pub use self::image::Image;
use crate::{Agent, Output, api_client, until, until_within};

/// Covers two uploads of the log, or one upload and a base.
pub const WINDOW_TIMEOUT: Duration = Duration::from_secs(180);

/// The beginning of a second, as a Unix time. It is displayed in the form of RFC 3339.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Second(pub i64);

impl Second {
    /// Returns the second that has last begun.
    #[must_use]
    pub fn now() -> Self {
        Self(timestamp(SystemTime::now()).seconds)
    }

    /// Waits for the next second and returns it. It separates what came before the call from what
    /// comes after it.
    #[must_use]
    pub fn await_next() -> Self {
        let next = Self(Self::now().0 + 1);
        next.await_start();
        next
    }

    /// Waits until the clock has passed this time.
    pub fn await_start(self) {
        thread::sleep(self.time().duration_since(SystemTime::now()).unwrap_or_default());
    }

    fn time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.0.try_into().unwrap())
    }
}

impl fmt::Display for Second {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        timestamp(self.time()).fmt(formatter)
    }
}

/// Returns the first and the last second of each interval of a window.
#[must_use]
pub fn intervals(window: &RestoreWindow) -> Vec<(Second, Second)> {
    let ends =
        window.intervals.iter().map(|interval| (interval.start.unwrap(), interval.end.unwrap()));
    ends.map(|(start, end)| (Second(start.seconds), Second(end.seconds))).collect()
}

/// Returns the total size of the files that are directly in `dirs`, in MiB. Files may vanish meanwhile.
#[must_use]
pub fn megabytes(dirs: impl IntoIterator<Item = PathBuf>) -> u32 {
    let files = dirs.into_iter().flat_map(fs::read_dir).flatten().flatten();
    let bytes: u64 = files.flat_map(|file| file.metadata()).map(|metadata| metadata.len()).sum();
    (bytes >> 20).try_into().unwrap()
}

/// The database of the stack `app` and of its clones, as seen through a manager.
#[derive(Clone, Copy)]
pub struct Database<'a> {
    pub agent: &'a Agent,
    pub image: Image,
}

impl Database<'_> {
    /// Deploys the database with a continuous backup, and with further arguments for the server.
    pub fn deploy(&self, arguments: &str) {
        self.deploy_with(arguments, "{x-shoal-backup: {continuous: postgres}}");
    }

    /// Deploys the same service as [`Self::deploy`], with a volume that has no settings.
    pub fn deploy_without_key(&self, arguments: &str) {
        self.deploy_with(arguments, "{}");
    }

    fn deploy_with(&self, arguments: &str, volume: &str) {
        let service = self.image.service(arguments);
        let text = format!("services: {{db: {service}}}\nvolumes: {{data: {volume}}}");
        let file = self.agent.file("app.yml", &text);
        let deploy = format!("stack deploy -f {file} --monitor 0s --accept backup-removal app");
        self.agent.must(&Vec::from_iter(deploy.split(' ')));
    }

    /// Runs SQL in the original database, and returns the output.
    pub fn query(&self, sql: &str) -> String {
        self.query_in("app", sql)
    }

    /// Runs SQL in the database of `stack` as soon as it accepts that, and returns the output.
    pub fn query_in(&self, stack: &str, sql: &str) -> String {
        let run = || self.agent.ctl(&["exec", &format!("{stack}_db"), "psql", "-qAtc", sql]);
        until("the database responds", run, |done| done.code == 0).stdout.trim().to_owned()
    }

    /// Runs a script in the container of the database of `stack`, and returns the output.
    pub fn shell(&self, stack: &str, script: &str) -> String {
        self.agent.must(&["exec", &format!("{stack}_db"), "sh", "-ec", script]).trim().to_owned()
    }

    #[must_use]
    pub fn status(&self) -> GetClusterStatusResponse {
        let status = api_client::call(self.agent, async |mut client| {
            client.alerts.get_cluster_status(GetClusterStatusRequest {}).await
        });
        status.map(tonic::Response::into_inner).unwrap_or_default()
    }

    #[must_use]
    pub fn alert(&self, condition: AlertCondition) -> Option<Alert> {
        self.status().alerts.into_iter().find(|alert| alert.condition() == condition)
    }

    /// Returns the window of `app_data`, which is empty if the cluster has none.
    #[must_use]
    pub fn window(&self) -> RestoreWindow {
        let mut windows = self.status().restore_windows.into_iter();
        windows.find(|window| window.volume == "app_data").unwrap_or_default()
    }

    /// Waits until the present can be restored, and until the backup of a base has ended.
    pub fn await_window(&self) {
        let now = Second::await_next();
        let is_current = |window: &RestoreWindow| window.state() == RestoreWindowState::Current;
        until_within(WINDOW_TIMEOUT, "the window is current", || self.window(), is_current);

        let plan = || self.plan_restore(Second::now());
        let is_exact = |plan: &Output| plan.code == 0 && plan.stdout.contains("log replayed");
        until_within(WINDOW_TIMEOUT, "the present can be restored", plan, is_exact);
        self.await_window_end(now);
    }

    /// Waits until the window reaches `time`, without forcing an upload. Returns its end.
    pub fn await_window_end(&self, time: Second) -> Second {
        let end = |window: &RestoreWindow| intervals(window).last().map(|(_, end)| *end);
        let reaches = |window: &RestoreWindow| end(window) >= Some(time);
        let what = format!("the window reaches {time}");
        end(&until_within(WINDOW_TIMEOUT, &what, || self.window(), reaches)).unwrap()
    }

    /// Makes the node upload all commits so far. Returns a second after them.
    pub fn save_log(&self) -> Second {
        let now = Second::await_next();
        let plan = self.plan_restore(now);
        assert_eq!(plan.code, 0, "{plan:#?}");
        now
    }

    /// Runs a dry run of a restore to `time`.
    #[must_use]
    pub fn plan_restore(&self, time: Second) -> Output {
        self.agent.ctl(&["stack", "restore", "app", "--dry-run", "--at", &time.to_string()])
    }

    /// Restores the stack to `time`.
    #[must_use]
    pub fn try_restore(&self, time: Second) -> Output {
        self.agent.ctl(&["stack", "restore", "app", "--force", "--at", &time.to_string()])
    }

    /// Starts the stack `copy` as a clone of `time`, calls `inspect` and removes the clone.
    pub fn with_clone<T>(&self, time: Second, inspect: impl FnOnce() -> T) -> T {
        let clone = format!("stack clone app copy --start --monitor 0s --at {time}");
        self.agent.must(&Vec::from_iter(clone.split(' ')));
        let result = inspect();
        self.agent.must(&["stack", "rm", "--volumes", "--force", "copy"]);
        result
    }

    /// Returns the size of `pg_wal` in MiB.
    #[must_use]
    pub fn wal_megabytes(&self) -> u32 {
        self.query("select sum(size)::bigint >> 20 from pg_ls_waldir()").parse().unwrap()
    }

    /// Returns the size of the spool on the manager's own node in MiB.
    #[must_use]
    pub fn spool_megabytes(&self) -> u32 {
        // Each part has a scratch directory of its own.
        let scratch = fs::read_dir(self.agent.dir().join("data/backup")).into_iter().flatten();
        megabytes(scratch.flatten().map(|entry| entry.path().join("wal")))
    }

    /// Returns the directory of a volume that the manager's own node has created or restored once.
    #[must_use]
    pub fn volume_dir(&self, name: &str) -> PathBuf {
        let mut volumes = fs::read_dir(self.agent.dir().join("data/volumes")).unwrap().flatten();
        let volume = volumes.find(|entry| entry.file_name().to_string_lossy().starts_with(name));
        volume.unwrap().path().join("_data")
    }
}
