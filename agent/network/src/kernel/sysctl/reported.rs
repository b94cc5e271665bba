//! Reads the sysctls of all interfaces with one netlink dump (`IFLA_AF_SPEC`). Opening their files
//! costs several times as much, and more with each network namespace on the host.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures_util::StreamExt as _;
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{
    AfSpecInet, AfSpecInet6, AfSpecUnspec, LinkAttribute, LinkExtentMask,
};

use super::{device_path, read};

/// The values that the kernel has reported, by the path of their sysctl.
#[derive(Debug, Default)]
pub(crate) struct ReportedValues(BTreeMap<PathBuf, i32>);

impl ReportedValues {
    /// Lists the values that [`super::Settings`] require. After an error, some are missing.
    pub(crate) async fn dump(handle: &Handle) -> Self {
        let mask = vec![LinkExtentMask::SkipStats];
        let mut links = handle.link().get().set_filter_mask(AddressFamily::Unspec, mask).execute();

        let mut values = Self::default();
        while let Some(Ok(link)) = links.next().await {
            let (mut name, mut families) = (String::new(), Vec::new());
            for attribute in link.attributes {
                match attribute {
                    LinkAttribute::IfName(found) => name = found,
                    LinkAttribute::AfSpecUnspec(found) => families = found,
                    _ => {}
                }
            }
            for family in &families {
                values.add_family(&name, family);
            }
        }
        values
    }

    /// Returns the value of a sysctl. Reads its file if the kernel has not reported it.
    pub(super) fn get(&self, path: &Path) -> String {
        self.0.get(path).map_or_else(|| read(path), i32::to_string)
    }

    fn add_family(&mut self, device: &str, family: &AfSpecUnspec) {
        let mut add = |dir, key, value| self.0.insert(device_path(dir, device, key), value);
        match family {
            AfSpecUnspec::Inet(attributes) => {
                for attribute in attributes {
                    let AfSpecInet::DevConf(conf) = attribute else { continue };
                    add("ipv4/conf", "accept_local", conf.accept_local);
                    add("ipv4/conf", "forwarding", conf.forwarding);
                    add("ipv4/conf", "proxy_arp", conf.proxy_arp);
                    add("ipv4/conf", "rp_filter", conf.rp_filter);
                    add("ipv4/conf", "send_redirects", conf.send_redirects);
                }
            }
            AfSpecUnspec::Inet6(attributes) => {
                for attribute in attributes {
                    let AfSpecInet6::DevConf(conf) = attribute else { continue };
                    add("ipv6/conf", "accept_ra", conf.accept_ra);
                    add("ipv6/conf", "accept_redirects", conf.accept_redirects);
                    add("ipv6/conf", "disable_ipv6", conf.disable_ipv6);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::link;

    #[tokio::test]
    async fn reported_values_equal_the_files() {
        let values = ReportedValues::dump(&link::connect_in_thread().unwrap()).await;

        assert!(values.0.contains_key(&device_path("ipv4/conf", "lo", "accept_local")));
        // Other interfaces may come and go during the test.
        let is_loopback = |path: &&PathBuf| path.parent().is_some_and(|dir| dir.ends_with("lo"));
        for path in values.0.keys().filter(is_loopback) {
            assert_eq!(values.get(path), read(path), "{}", path.display());
        }
    }
}
