//! Counts the crashes of this node's manager.
//!
//! A file in the run directory says that the manager is running. If the next manager finds it
//! still saying so, the process has ended without stopping its manager: it aborted, or was killed.
//! The record does not outlive the boot, so neither a reboot nor a power failure counts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_files::atomic;

use crate::host;

/// Name of the record in the run directory.
const FILE: &str = "manager-crashes";
/// Number of crashes in a series that raises an alert.
const REPEATED_CRASHES: u32 = 3;
/// Time without a crash that ends a series.
const QUIET_PERIOD: Duration = Duration::from_secs(600);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    boot_id: String,
    is_running: bool,
    /// Number of crashes in the latest series.
    crashes: u32,
    /// The host's uptime at which that series ends.
    series_ends_at: Duration,
}

impl Record {
    /// Records a start of the manager, and counts a crash if the previous one was never stopped.
    fn start(&mut self, boot_id: &str, uptime: Duration) {
        if self.boot_id != boot_id {
            *self = Self { boot_id: boot_id.to_owned(), ..Self::default() };
        }
        if uptime >= self.series_ends_at {
            self.crashes = 0;
        }
        if self.is_running {
            self.crashes = self.crashes.saturating_add(1);
            self.series_ends_at = uptime + QUIET_PERIOD;
        }
        self.is_running = true;
    }

    fn alert_duration(&self, uptime: Duration) -> Option<Duration> {
        (self.crashes >= REPEATED_CRASHES).then(|| self.series_ends_at.saturating_sub(uptime))
    }
}

/// The record of the local manager's crashes.
pub(crate) struct CrashLog {
    path: PathBuf,
}

impl CrashLog {
    pub(crate) fn new(run_dir: &Path) -> Self {
        Self { path: run_dir.join(FILE) }
    }

    /// Records that the manager starts. If it has crashed repeatedly, returns for how much longer
    /// that must be reported.
    pub(super) fn record_start(&self) -> Option<Duration> {
        let uptime = shoal_runtime::uptime();
        let mut record = self.load();
        record.start(&host::boot_id(), uptime);
        self.save(&record);
        record.alert_duration(uptime)
    }

    /// Records that the manager stops on purpose.
    pub(super) fn record_stop(&self) {
        self.save(&Record { is_running: false, ..self.load() });
    }

    /// Reads the record. A missing or damaged file has no crashes.
    fn load(&self) -> Record {
        serde_json::from_slice(&std::fs::read(&self.path).unwrap_or_default()).unwrap_or_default()
    }

    fn save(&self, record: &Record) {
        let saved = atomic::replace(&self.path, |file| Ok(serde_json::to_writer(file, record)?));
        if let Err(error) = saved {
            tracing::warn!(path = %self.path.display(), %error, "cannot count the manager's crashes");
            // An outdated record would turn each planned restart into a crash.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The way in which a run of the manager ends.
    #[derive(Debug, Clone, Copy)]
    enum End {
        Crash,
        Stop,
        PowerFailure,
    }
    use End::{Crash, PowerFailure, Stop};

    /// A run of the agent: its duration in seconds, and how it ends.
    type Run = (u64, End);

    #[test]
    fn only_a_series_of_unclean_exits_is_reported() {
        // The result is the time left until the alert ends.
        let cases: [(&[Run], Option<u64>); 9] = [
            (&[(5, Crash), (5, Crash)], None),
            (&[(5, Crash), (5, Crash), (5, Crash)], Some(600)),
            (&[(5, Crash), (599, Crash), (599, Crash)], Some(600)),
            (&[(5, Crash), (5, Crash), (600, Crash)], None),
            (&[(5, Stop), (5, Stop), (5, Stop), (5, Crash)], None),
            (&[(5, PowerFailure), (5, PowerFailure), (5, PowerFailure)], None),
            (&[(5, Crash), (5, Stop), (5, Crash), (5, Crash)], Some(600)),
            (&[(5, Crash), (5, Crash), (5, Crash), (100, Stop)], Some(500)),
            (&[(5, Crash), (5, Crash), (5, Crash), (600, Stop)], None),
        ];
        for (runs, expected) in cases {
            let (mut record, mut boot, mut uptime) = (Record::default(), 0, Duration::ZERO);
            record.start("0", uptime);
            for (seconds, end) in runs {
                uptime += Duration::from_secs(*seconds);
                match end {
                    Crash => {}
                    Stop => record.is_running = false,
                    PowerFailure => boot += 1,
                }
                record.start(&boot.to_string(), uptime);
            }
            assert_eq!(
                record.alert_duration(uptime),
                expected.map(Duration::from_secs),
                "{runs:?}"
            );
        }
    }
}
