//! Checks a container's names, networks, DNS and shared namespaces.

use std::collections::BTreeSet;

use serde_json::Value;

use super::container::{Container, Outcome, check, check_eq, text, texts};

impl Container<'_> {
    pub(super) fn check_network_attribute(&self, key: &str, expected: &Value) -> Outcome {
        let kernel = |file: &str| {
            self.run_in_namespaces(&["-u"], &["cat", &format!("/proc/sys/kernel/{file}")])
        };
        match key {
            "hostname" if text(expected).contains("{{") => {
                check(!kernel(key).contains("{{"), || "the template was not expanded".to_owned())
            }
            "hostname" | "domainname" => check_eq(&kernel(key), &text(expected)),
            "container_name" => {
                let shown = self.agent.must(&["inspect", "--format", "api", &text(expected)]);
                let shown: Value = serde_json::from_str(&shown).unwrap();
                check_eq(&text(&shown[0]["summary"]["id"]).as_str(), &self.task)
            }
            "extra_hosts" => texts(expected).iter().try_for_each(|entry| {
                let (name, address) = entry.split_once('=').unwrap();
                let hosts = self.read("/etc/hosts");
                let is_it = |line: &str| {
                    let words: Vec<&str> = line.split_whitespace().collect();
                    words[1..].contains(&name) && (address == "host-gateway" || words[0] == address)
                };
                let mut lines = hosts.lines().filter(|line| !line.trim().is_empty());
                check(lines.any(is_it), || format!("{entry} is not in {hosts:?}"))
            }),
            "dns_search" | "dns_opt" => {
                let file = self.read("/etc/resolv.conf");
                let first = if key == "dns_opt" { "options" } else { "search" };
                let line = file.lines().find(|line| line.starts_with(first)).unwrap_or_default();
                let missing =
                    texts(expected).into_iter().filter(|word| !line.contains(word.as_str()));
                check_eq(&missing.collect(), &Vec::<String>::new())
            }
            "mac_address" => self.check_interfaces_contain(&text(expected)),
            "networks" => self.attached(expected),
            other => Err(format!("no comparison implemented for {other}")),
        }
    }

    fn interfaces(&self) -> String {
        self.run_in_namespaces(&["-n"], &["ip", "-o", "address"])
            + &self.run_in_namespaces(&["-n"], &["ip", "-o", "link"])
    }

    fn check_interfaces_contain(&self, words: &str) -> Outcome {
        let links = self.interfaces();
        check(links.contains(words), || format!("{words} is not in {links}"))
    }

    fn attached(&self, expected: &Value) -> Outcome {
        let expected = expected.as_object().unwrap();
        let links = self.run_in_namespaces(&["-n"], &["ip", "-o", "link"]);
        let own = links
            .lines()
            .filter(|line| line.contains("LOWER_UP") && !line.contains("LOOPBACK"))
            .count();
        check_eq(&own, &expected.len())?;
        for network in expected.values() {
            for key in ["ipv4_address", "ipv6_address", "mac_address", "interface_name"] {
                if let Some(own) = network[key].as_str() {
                    self.check_interfaces_contain(own)
                        .map_err(|error| format!("{key}: {error}"))?;
                }
            }
        }
        Ok(())
    }

    /// Checks that the container is in the namespace that attribute `key` selects.
    pub(super) fn namespaces(&self, key: &str, mode: &str) -> Outcome {
        let kind = match key {
            "userns_mode" => "user",
            "network_mode" => "net",
            key => key,
        };
        let own = Self::namespace(&self.pid.to_string(), kind);
        let hosts: Vec<String> = match key {
            "network_mode" => {
                let pids = self.agents.iter().map(|agent| agent.pid().to_string());
                pids.map(|pid| Self::namespace(&pid, kind)).collect()
            }
            _ => vec![Self::namespace("self", kind)],
        };
        match mode.split_once(':') {
            Some(("service", service)) => {
                let others = self.peers[service].iter();
                let mut others = others.map(|(_, pid)| Self::namespace(&pid.to_string(), kind));
                check(others.any(|other| other == own), || {
                    format!("namespace is not shared with {service}")
                })
            }
            _ if mode == "none" => check_eq(&self.interfaces().contains("eth0"), &false),
            _ => check_eq(&hosts.contains(&own), &(mode == "host")),
        }
    }

    /// Checks that the container resolves every name of the services that share a network with it.
    pub(super) fn resolves(&self) -> Outcome {
        let empty = serde_json::Map::new();
        let own = self.model["networks"].as_object().unwrap_or(&empty);
        let mut names = BTreeSet::new();
        for (name, service) in self.project["services"].as_object().unwrap() {
            let networks = service["networks"].as_object().unwrap_or(&empty);
            let shared = networks.iter().filter(|(network, _)| own.contains_key(*network));
            for (_, attached) in shared {
                names.insert(name.clone());
                names.extend(texts(&attached["aliases"]));
                names.extend(service["container_name"].as_str().map(str::to_owned));
            }
        }
        let links = texts(&self.model["links"]);
        names.extend(links.iter().map(|link| link.rsplit(':').next().unwrap().to_owned()));
        if names.is_empty() {
            return Ok(());
        }
        let script =
            "for name; do /bin/busybox nslookup -type=a $name >/dev/null || echo $name; done";
        let exec = ["exec", self.task, "/bin/busybox", "sh", "-c", script, "sh"];
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let output = self.agent.ctl(&[&exec[..], &names].concat());
        check(output.code == 0 && output.stdout.is_empty(), || {
            format!("cannot resolve some names: {output:?}")
        })
    }
}
