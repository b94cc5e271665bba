//! Compares each attribute of a service's model with the running container.

use std::collections::BTreeMap;

use serde_json::Value;

use super::container::{Container, Outcome, check, check_eq, proc_strings, text, texts};

/// Numbers of the capabilities used in the test files (capabilities(7)).
const CAPABILITIES: [(&str, u32); 7] = [
    ("CHOWN", 0),
    ("NET_ADMIN", 12),
    ("NET_RAW", 13),
    ("SYS_MODULE", 16),
    ("SYS_PTRACE", 19),
    ("SYS_ADMIN", 21),
    ("MKNOD", 27),
];
/// Environment variables set by default or by the image.
const DEFAULT_VARIABLES: [&str; 4] = ["PATH", "HOME", "HOSTNAME", "TERM"];

impl Container<'_> {
    /// Describes every attribute that differs from the model.
    pub(super) fn differences(&self) -> Vec<String> {
        let attributes = self.model.as_object().unwrap().iter();
        let compared =
            attributes.map(|(key, expected)| (key.as_str(), self.compare(key, expected)));
        let all = compared.chain([("names", self.resolves())]);
        let wrong = all.filter_map(|(key, outcome)| Some((key, outcome.err()?)));
        wrong.map(|(key, error)| format!("{}: {key}: {error}", self.service)).collect()
    }

    fn compare(&self, key: &str, expected: &Value) -> Outcome {
        if expected.is_null() && !matches!(key, "command" | "entrypoint") {
            return Ok(());
        }
        match key {
            "command" | "entrypoint" => self.arguments(),
            "environment" => self.variables(expected),
            "volumes" => self.mounts(expected),
            "tmpfs" => texts(expected).iter().try_for_each(|entry| self.check_tmpfs(entry)),
            "secrets" | "configs" => self.payloads(key, expected),
            "devices" => self.devices(expected),
            "device_cgroup_rules" => self.device_rules(expected),
            "gpus" => self.check_cdi_device(),
            "deploy" => self.deploy(expected),
            "ulimits" => self.ulimits(expected),
            "mem_limit" | "memswap_limit" | "mem_reservation" | "mem_swappiness" | "cpus"
            | "cpu_shares" | "cpu_period" | "cpu_quota" | "cpuset" | "pids_limit"
            | "oom_kill_disable" => self.limit(key, expected),
            "shm_size" => self.check_tmpfs_at("/dev/shm", expected),
            "oom_score_adj" => {
                check_eq(&proc_strings(self.pid, key).concat().trim(), &text(expected).trim())
            }
            "cap_add" | "cap_drop" => self.capabilities(key == "cap_add", expected),
            "privileged" => check_eq(&self.has_capability("SYS_MODULE"), &(expected == true)),
            "user" => self.user(&text(expected)),
            "group_add" => self.groups(expected),
            "read_only" => check_eq(&self.is_read_only("/"), &(expected == true)),
            "security_opt" => self.security(expected),
            "init" => check_eq(&(self.pid != self.first), &(expected == true)),
            "tty" | "stdin_open" => self.input(),
            "working_dir" => {
                let own = std::fs::read_link(format!("/proc/{}/cwd", self.pid)).unwrap();
                check_eq(&own.display().to_string(), &text(expected))
            }
            "sysctls" => self.sysctls(expected),
            "ipc" | "pid" | "uts" | "userns_mode" | "cgroup" | "network_mode" => {
                self.namespaces(key, &text(expected))
            }
            "hostname" | "domainname" | "extra_hosts" | "dns_search" | "dns_opt"
            | "container_name" | "mac_address" | "networks" => {
                self.check_network_attribute(key, expected)
            }
            "labels" | "annotations" => self.labels(key, expected),
            // Attributes for the image, lifecycle and external visibility have their own tests. So
            // does `dns`, whose servers the node queries on the container's behalf.
            "attach" | "build" | "depends_on" | "dns" | "expose" | "external_links"
            | "healthcheck" | "image" | "links" | "logging" | "platform" | "ports"
            | "post_start" | "pre_stop" | "profiles" | "pull_policy" | "pull_refresh_after"
            | "restart" | "runtime" | "scale" | "stop_grace_period" | "stop_signal"
            | "volumes_from" => Ok(()),
            other => Err(format!("no comparison implemented for {other}")),
        }
    }

    fn arguments(&self) -> Outcome {
        let own = |key: &str| texts(&self.model[key]);
        let program = match own("entrypoint") {
            words if words.is_empty() => vec!["/see".to_owned()],
            words => words,
        };
        let mut expected = [program, own("command")].concat();
        // The kernel prepends the script's interpreter and passes the script's full path.
        let mut actual: Vec<String> =
            proc_strings(self.pid, "cmdline").into_iter().skip(2).collect();
        for first in [expected.first_mut(), actual.first_mut()].into_iter().flatten() {
            *first = first.rsplit('/').next().unwrap_or_default().to_owned();
        }
        check_eq(&actual, &expected)
    }

    fn variables(&self, expected: &Value) -> Outcome {
        let actual = proc_strings(self.pid, "environ");
        let actual: BTreeMap<&str, &str> =
            actual.iter().filter_map(|variable| variable.split_once('=')).collect();
        let expected = expected.as_object().unwrap();
        for (name, value) in expected.iter().filter(|(_, value)| !value.is_null()) {
            let (own, value) =
                (actual.get(name.as_str()).copied().unwrap_or("nothing"), text(value));
            // Templates expand differently for each task.
            let is_filled = value.contains("{{") && !own.contains("{{") && own != "nothing";
            if !is_filled {
                check_eq(&own, &value.as_str()).map_err(|error| format!("{name}: {error}"))?;
            }
        }
        let is_known = |name: &str| {
            expected.get(name).is_some_and(|value| !value.is_null())
                || DEFAULT_VARIABLES.contains(&name)
                || name.starts_with("STAND_IN")
        };
        let more: Vec<_> = actual.keys().filter(|name| !is_known(name)).collect();
        check_eq(&more, &vec![])
    }

    fn has_capability(&self, capability: &str) -> bool {
        let number = CAPABILITIES.iter().find(|(name, _)| *name == capability);
        let (_, number) = number.unwrap_or_else(|| panic!("unknown capability {capability}"));
        // Check the bounding set, because a non-root process has no effective capabilities.
        let own = u64::from_str_radix(&self.status("CapBnd"), 16).unwrap_or(0);
        own & (1 << number) != 0
    }

    fn capabilities(&self, is_added: bool, expected: &Value) -> Outcome {
        texts(expected).iter().try_for_each(|name| {
            check_eq(&self.has_capability(name), &is_added)
                .map_err(|error| format!("{name}: {error}"))
        })
    }

    fn user(&self, expected: &str) -> Outcome {
        let (user, group) = expected.split_once(':').unwrap_or((expected, ""));
        let id =
            |name: &str| self.status(name).split_whitespace().next().unwrap_or_default().to_owned();
        check_eq(&id("Uid"), &self.id("/etc/passwd", user))?;
        match group {
            "" => Ok(()),
            group => check_eq(&id("Gid"), &self.id("/etc/group", group)),
        }
    }

    fn groups(&self, expected: &Value) -> Outcome {
        let own = self.status("Groups");
        let own: Vec<&str> = own.split_whitespace().collect();
        let missing = texts(expected).into_iter().map(|name| self.id("/etc/group", &name));
        let missing: Vec<String> = missing.filter(|id| !own.contains(&id.as_str())).collect();
        check_eq(&missing, &vec![])
    }

    fn security(&self, expected: &Value) -> Outcome {
        texts(expected).iter().try_for_each(|option| match option.replace('=', ":").as_str() {
            "no-new-privileges" | "no-new-privileges:true" => {
                check_eq(&self.status("NoNewPrivs"), &"1".to_owned())
            }
            "seccomp:unconfined" => check_eq(&self.status("Seccomp"), &"0".to_owned()),
            // Containers have no SELinux label here.
            "label:disable" => Ok(()),
            other => Err(format!("no comparison implemented for {other}")),
        })
    }

    fn input(&self) -> Outcome {
        let input = std::fs::read_link(format!("/proc/{}/fd/0", self.pid)).unwrap();
        let input = input.display().to_string();
        let is_terminal = input.starts_with("/dev/pts/") || input == "/dev/console";
        check_eq(&is_terminal, &(self.model["tty"] == true))?;
        check(input != "/dev/null", || "stdin is /dev/null".to_owned())
    }

    fn labels(&self, key: &str, expected: &Value) -> Outcome {
        let shown = self.agent.must(&["container", "inspect", "--format", "api", self.task]);
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let own = match key {
            "labels" => &shown[0]["summary"]["labels"],
            _ => &shown[0]["config"]["spec"]["annotations"],
        };
        let expected = expected.as_object().unwrap().iter();
        let missing: Vec<_> =
            expected.filter(|(name, value)| own[name.as_str()] != text(value)).collect();
        check(missing.is_empty(), || format!("{missing:?} are not among {own}"))
    }
}
