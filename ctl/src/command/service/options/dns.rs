//! How tasks resolve names.

use std::net::IpAddr;

use clap::Args;
use shoal_proto::net::resolver;
use shoal_proto::v1::ContainerSpec;

use super::put;

/// Beside the cluster's names, which its nodes answer.
#[derive(Debug, Args)]
pub(super) struct Resolving {
    /// DNS server that a task's node asks for other names than the cluster's [default: the node's]
    #[arg(long, alias = "dns-add", value_name = "ADDRESS")]
    dns: Vec<IpAddr>,
    /// Domain to search names in; . for none [default: the node's]
    #[arg(long, alias = "dns-search-add", value_name = "DOMAIN", value_parser = resolver::word)]
    dns_search: Vec<String>,
    /// Option of resolv.conf(5) [default: ndots:0]
    #[arg(
        long,
        visible_alias = "dns-opt",
        alias = "dns-option-add",
        value_name = "OPTION",
        value_parser = resolver::word
    )]
    dns_option: Vec<String>,
}

/// An option's, which may have a value: `ndots:2`.
pub(in crate::command::service) fn option_name(option: &str) -> &str {
    option.split_once(':').map_or(option, |(name, _)| name)
}

impl Resolving {
    pub(super) fn apply(&self, spec: &mut ContainerSpec) {
        for server in &self.dns {
            put(&mut spec.dns, server.to_string(), |a, b| a == b);
        }
        for domain in &self.dns_search {
            put(&mut spec.dns_search, domain.clone(), |a, b| a == b);
        }
        for option in &self.dns_option {
            let same = |a: &String, b: &String| option_name(a) == option_name(b);
            put(&mut spec.dns_options, option.clone(), same);
        }
    }
}
