//! Compares each attribute of a service's model with the running container.

use std::collections::BTreeMap;

use serde_json::Value;

use super::container::{Container, Outcome, is, same, text, texts, words};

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
const USUAL: [&str; 4] = ["PATH", "HOME", "HOSTNAME", "TERM"];

impl Container<'_> {
    /// Describes every attribute that differs from the model.
    pub(super) fn differences(&self) -> Vec<String> {
        let attributes = self.model.as_object().unwrap().iter();
        let compared = attributes.map(|(key, wanted)| (key.as_str(), self.compare(key, wanted)));
        let all = compared.chain([("names", self.resolves())]);
        let wrong = all.filter_map(|(key, outcome)| Some((key, outcome.err()?)));
        wrong.map(|(key, error)| format!("{}: {key}: {error}", self.service)).collect()
    }

    fn compare(&self, key: &str, wanted: &Value) -> Outcome {
        if wanted.is_null() && !matches!(key, "command" | "entrypoint") {
            return Ok(());
        }
        match key {
            "command" | "entrypoint" => self.arguments(),
            "environment" => self.variables(wanted),
            "volumes" => self.mounts(wanted),
            "tmpfs" => texts(wanted).iter().try_for_each(|entry| self.memory(entry)),
            "secrets" | "configs" => self.payloads(key, wanted),
            "devices" => self.devices(wanted),
            "device_cgroup_rules" => self.device_rules(wanted),
            "gpus" => self.vendors_device(),
            "deploy" => self.deploy(wanted),
            "ulimits" => self.ulimits(wanted),
            "mem_limit" | "memswap_limit" | "mem_reservation" | "mem_swappiness" | "cpus"
            | "cpu_shares" | "cpu_period" | "cpu_quota" | "cpuset" | "pids_limit"
            | "oom_kill_disable" => self.limit(key, wanted),
            "shm_size" => self.memory_at("/dev/shm", wanted),
            "oom_score_adj" => same(&words(self.pid, key).concat().trim(), &text(wanted).trim()),
            "cap_add" | "cap_drop" => self.capabilities(key == "cap_add", wanted),
            "privileged" => same(&self.has("SYS_MODULE"), &(wanted == true)),
            "user" => self.user(&text(wanted)),
            "group_add" => self.groups(wanted),
            "read_only" => same(&self.is_read_only("/"), &(wanted == true)),
            "security_opt" => self.security(wanted),
            "init" => same(&(self.pid != self.first), &(wanted == true)),
            "tty" | "stdin_open" => self.input(),
            "working_dir" => {
                let own = std::fs::read_link(format!("/proc/{}/cwd", self.pid)).unwrap();
                same(&own.display().to_string(), &text(wanted))
            }
            "sysctls" => self.sysctls(wanted),
            "ipc" | "pid" | "uts" | "userns_mode" | "cgroup" | "network_mode" => {
                self.namespaces(key, &text(wanted))
            }
            "hostname" | "domainname" | "extra_hosts" | "dns_search" | "dns_opt"
            | "container_name" | "mac_address" | "networks" => self.named(key, wanted),
            "labels" | "annotations" => self.labels(key, wanted),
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
        let mut wanted = [program, own("command")].concat();
        // The kernel prepends the script's interpreter and passes the script's full path.
        let mut seen: Vec<String> = words(self.pid, "cmdline").into_iter().skip(2).collect();
        for first in [wanted.first_mut(), seen.first_mut()].into_iter().flatten() {
            *first = first.rsplit('/').next().unwrap_or_default().to_owned();
        }
        same(&seen, &wanted)
    }

    fn variables(&self, wanted: &Value) -> Outcome {
        let seen = words(self.pid, "environ");
        let seen: BTreeMap<&str, &str> =
            seen.iter().filter_map(|variable| variable.split_once('=')).collect();
        let wanted = wanted.as_object().unwrap();
        for (name, value) in wanted.iter().filter(|(_, value)| !value.is_null()) {
            let (own, value) = (seen.get(name.as_str()).copied().unwrap_or("nothing"), text(value));
            // Templates expand differently for each task.
            let is_filled = value.contains("{{") && !own.contains("{{") && own != "nothing";
            if !is_filled {
                same(&own, &value.as_str()).map_err(|error| format!("{name}: {error}"))?;
            }
        }
        let is_known = |name: &str| {
            wanted.get(name).is_some_and(|value| !value.is_null())
                || USUAL.contains(&name)
                || name.starts_with("STAND_IN")
        };
        let more: Vec<_> = seen.keys().filter(|name| !is_known(name)).collect();
        same(&more, &vec![])
    }

    fn has(&self, capability: &str) -> bool {
        let number = CAPABILITIES.iter().find(|(name, _)| *name == capability);
        let (_, number) = number.unwrap_or_else(|| panic!("unknown capability {capability}"));
        // Check the bounding set, because a non-root process has no effective capabilities.
        let own = u64::from_str_radix(&self.status("CapBnd"), 16).unwrap_or(0);
        own & (1 << number) != 0
    }

    fn capabilities(&self, is_added: bool, wanted: &Value) -> Outcome {
        texts(wanted).iter().try_for_each(|name| {
            same(&self.has(name), &is_added).map_err(|error| format!("{name}: {error}"))
        })
    }

    fn user(&self, wanted: &str) -> Outcome {
        let (user, group) = wanted.split_once(':').unwrap_or((wanted, ""));
        let id =
            |name: &str| self.status(name).split_whitespace().next().unwrap_or_default().to_owned();
        same(&id("Uid"), &self.id("/etc/passwd", user))?;
        match group {
            "" => Ok(()),
            group => same(&id("Gid"), &self.id("/etc/group", group)),
        }
    }

    fn groups(&self, wanted: &Value) -> Outcome {
        let own = self.status("Groups");
        let own: Vec<&str> = own.split_whitespace().collect();
        let missing = texts(wanted).into_iter().map(|name| self.id("/etc/group", &name));
        let missing: Vec<String> = missing.filter(|id| !own.contains(&id.as_str())).collect();
        same(&missing, &vec![])
    }

    fn security(&self, wanted: &Value) -> Outcome {
        texts(wanted).iter().try_for_each(|option| match option.replace('=', ":").as_str() {
            "no-new-privileges" | "no-new-privileges:true" => {
                same(&self.status("NoNewPrivs"), &"1".to_owned())
            }
            "seccomp:unconfined" => same(&self.status("Seccomp"), &"0".to_owned()),
            // Containers have no SELinux label here.
            "label:disable" => Ok(()),
            other => Err(format!("no comparison implemented for {other}")),
        })
    }

    fn input(&self) -> Outcome {
        let input = std::fs::read_link(format!("/proc/{}/fd/0", self.pid)).unwrap();
        let input = input.display().to_string();
        let is_terminal = input.starts_with("/dev/pts/") || input == "/dev/console";
        same(&is_terminal, &(self.model["tty"] == true))?;
        is(input != "/dev/null", || "stdin is /dev/null".to_owned())
    }

    fn labels(&self, key: &str, wanted: &Value) -> Outcome {
        let shown = self.agent.must(&["container", "inspect", "--format", "api", self.task]);
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let own = match key {
            "labels" => &shown[0]["summary"]["labels"],
            _ => &shown[0]["config"]["spec"]["annotations"],
        };
        let wanted = wanted.as_object().unwrap().iter();
        let missing: Vec<_> =
            wanted.filter(|(name, value)| own[name.as_str()] != text(value)).collect();
        is(missing.is_empty(), || format!("{missing:?} are not among {own}"))
    }
}
