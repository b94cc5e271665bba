//! Checks a container's resource limits.

use std::fs;

use serde_json::Value;
use shoal_tests::cgroup;

use super::container::{Container, Outcome, check_eq, text};

/// Ulimit names and their labels in /proc/PID/limits.
const ULIMITS: [(&str, &str); 3] =
    [("memlock", "Max locked memory"), ("nofile", "Max open files"), ("nproc", "Max processes")];
/// CPU quota period in microseconds.
const PERIOD: f64 = 100_000.0;

fn bytes(value: &Value) -> i64 {
    text(value).parse().unwrap()
}

impl Container<'_> {
    fn cgroup_value(&self, controller: &str, v1: &str, v2: &str) -> String {
        cgroup::limit(self.first, controller, v1, v2)
    }

    pub(super) fn limit(&self, key: &str, expected: &Value) -> Outcome {
        let is_v2 = cgroup::is_v2();
        let own = text(expected);
        // Cgroup v2 stores both quota and period in cpu.max.
        let cpu = |part: usize| {
            let text = self.cgroup_value(
                "cpu",
                ["cpu.cfs_quota_us", "cpu.cfs_period_us"][part],
                "cpu.max",
            );
            text.split_whitespace().nth(if is_v2 { part } else { 0 }).unwrap_or_default().to_owned()
        };
        let memory = |v1, v2| self.cgroup_value("memory", v1, v2);
        match key {
            "mem_limit" => check_eq(&memory("memory.limit_in_bytes", "memory.max"), &own),
            "mem_reservation" if !cgroup::reserves_memory() => Ok(()),
            "mem_reservation" => {
                check_eq(&memory("memory.soft_limit_in_bytes", "memory.low"), &own)
            }
            "memswap_limit" => {
                let limit =
                    bytes(expected) - if is_v2 { bytes(&self.model["mem_limit"]) } else { 0 };
                let actual = memory("memory.memsw.limit_in_bytes", "memory.swap.max");
                check_eq(&actual, &limit.to_string())
            }
            "pids_limit" => check_eq(&self.cgroup_value("pids", "pids.max", "pids.max"), &own),
            "cpuset" => check_eq(&self.cgroup_value("cpuset", "cpuset.cpus", "cpuset.cpus"), &own),
            "cpus" => check_eq(&cpu(0), &format!("{:.0}", own.parse::<f64>().unwrap() * PERIOD)),
            "cpu_quota" => check_eq(&cpu(0), &own),
            "cpu_period" => check_eq(&cpu(1), &own),
            _ if is_v2 => Ok(()),
            "cpu_shares" => check_eq(&self.cgroup_value("cpu", "cpu.shares", ""), &own),
            "mem_swappiness" => check_eq(&memory("memory.swappiness", ""), &own),
            "oom_kill_disable" => {
                let actual = memory("memory.oom_control", "");
                check_eq(&actual.contains("oom_kill_disable 1"), &(expected == true))
            }
            other => Err(format!("no comparison implemented for {other}")),
        }
    }

    /// Checks the resources under `deploy`.
    pub(super) fn deploy(&self, expected: &Value) -> Outcome {
        let resources = &expected["resources"];
        for (key, value) in [
            ("mem_limit", &resources["limits"]["memory"]),
            ("cpus", &resources["limits"]["cpus"]),
            ("pids_limit", &resources["limits"]["pids"]),
            ("mem_reservation", &resources["reservations"]["memory"]),
        ] {
            if !value.is_null() {
                self.limit(key, value).map_err(|error| format!("{key}: {error}"))?;
            }
        }
        match resources["reservations"]["devices"].is_array() {
            true => self.check_cdi_device(),
            false => Ok(()),
        }
    }

    pub(super) fn ulimits(&self, expected: &Value) -> Outcome {
        let limits = fs::read_to_string(format!("/proc/{}/limits", self.pid)).unwrap();
        expected.as_object().unwrap().iter().try_for_each(|(name, value)| {
            let (_, title) = ULIMITS
                .iter()
                .find(|(own, _)| own == name)
                .expect("ulimit should be listed in ULIMITS");
            let line = limits.lines().find_map(|line| line.strip_prefix(title)).unwrap();
            let actual: Vec<&str> = line.split_whitespace().take(2).collect();
            let own = |key: &str| match text(if value.is_object() { &value[key] } else { value }) {
                unlimited if unlimited == "-1" => "unlimited".to_owned(),
                number => number,
            };
            check_eq(&actual, &vec![own("soft").as_str(), own("hard").as_str()])
                .map_err(|error| format!("{name}: {error}"))
        })
    }

    pub(super) fn sysctls(&self, expected: &Value) -> Outcome {
        expected.as_object().unwrap().iter().try_for_each(|(name, value)| {
            let path = format!("/proc/sys/{}", name.replace('.', "/"));
            let actual = self.run_in_namespaces(&["-n", "-i"], &["cat", &path]);
            check_eq(&actual, &text(value)).map_err(|error| format!("{name}: {error}"))
        })
    }
}
