//! iptables load balancing rules: round-robin, or sticky by client address. Only the first packet
//! of a connection traverses the nat table, and conntrack translates the rest.

use std::net::IpAddr;

use crate::model::firewall::{Family, Frontend, LoadBalancer};
use crate::model::session_affinity;

/// Minimum number of client buckets, as in the nftables backend.
const MIN_BUCKETS: usize = 128;
/// Maximum number of values or ranges in one u32 test (`XT_U32_MAXSIZE`).
const MAX_U32_VALUES: usize = 10;

/// Returns the DNAT rules for a service's chain. One rule always matches.
pub(super) fn rules(family: Family, balanced: &LoadBalancer) -> Vec<String> {
    let LoadBalancer { frontend, targets, sticky, .. } = balanced;
    // iptables accepts a port only together with a protocol.
    let (protocol, port) = match frontend {
        Frontend::Vip(_) => (String::new(), None),
        Frontend::Port { protocol, published, target, .. } => {
            let ports = match target.is_single() {
                true => Some(target.to_string()),
                // A base port makes the kernel keep each port's offset in the range.
                false => (published != target).then(|| format!("{target}/{}", published.first)),
            };
            (format!("-p {protocol} "), ports)
        }
    };
    let to = |matches: &str, target: IpAddr| {
        format!(
            "{protocol}{matches}-j DNAT --to-destination {}",
            destination(target, port.as_deref())
        )
    };

    if *sticky {
        let chosen = sticky_matches(family, targets).into_iter();
        chosen.map(|(matches, target)| to(&matches, target)).collect()
    } else {
        let numbered = targets.iter().enumerate();
        numbered
            .map(|(number, target)| to(&round_robin_match(targets.len() - number), *target))
            .collect()
    }
}

fn destination(target: IpAddr, port: Option<&str>) -> String {
    match (target, port) {
        (IpAddr::V6(target), Some(port)) => format!("[{target}]:{port}"),
        (target, Some(port)) => format!("{target}:{port}"),
        (target, None) => target.to_string(),
    }
}

/// Returns the round-robin match for a rule with `count` targets remaining. With three targets, the
/// rules take every third connection, every second of the rest, and then all others.
fn round_robin_match(count: usize) -> String {
    match count {
        1 => String::new(),
        _ => format!("-m statistic --mode nth --every {count} --packet 0 "),
    }
}

/// Returns the matches and targets for sticky balancing, where the low bits of the client address
/// select a bucket. Each rule covers up to ten bucket ranges and the last target is the default, so
/// three targets need only about ten rules.
fn sticky_matches(family: Family, targets: &[IpAddr]) -> Vec<(String, IpAddr)> {
    let buckets = MIN_BUCKETS.max((4 * targets.len()).next_power_of_two());
    let owners: Vec<Option<usize>> =
        (0..buckets).map(|bucket| session_affinity::choose(bucket, targets)).collect();
    // Offset of the last four bytes of the source address (RFC 791, RFC 8200).
    let offset = match family {
        Family::V4 => 12,
        Family::V6 => 20,
    };

    let Some((last, others)) = targets.split_last() else { return Vec::new() };
    let mut rules = Vec::new();
    for (number, target) in others.iter().enumerate() {
        for values in ranges(&owners, number).chunks(MAX_U32_VALUES) {
            let values = values.join(",");
            let matches = format!("-m u32 --u32 {offset}&{:#x}={values} ", buckets - 1);
            rules.push((matches, *target));
        }
    }
    rules.push((String::new(), *last));
    rules
}

/// Formats the buckets of `owner` as values and ranges, such as `7` or `7:9`.
fn ranges(owners: &[Option<usize>], owner: usize) -> Vec<String> {
    let mut ranges = Vec::new();
    let mut first = None;
    // The appended `None` ends a range that includes the last bucket.
    for (bucket, bucket_owner) in owners.iter().chain([&None]).enumerate() {
        match first {
            None if *bucket_owner == Some(owner) => first = Some(bucket),
            Some(begin) if *bucket_owner != Some(owner) => {
                first = None;
                ranges.push(match bucket - 1 {
                    end if end == begin => begin.to_string(),
                    end => format!("{begin}:{end}"),
                });
            }
            _ => {}
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the target that the rules select for a bucket.
    fn chosen(rules: &[(String, IpAddr)], bucket: usize) -> IpAddr {
        let is_met = |matches: &str| {
            let Some((_, values)) = matches.trim().split_once('=') else { return true };
            values.split(',').any(|value| {
                let (first, last) = value.split_once(':').unwrap_or((value, value));
                (first.parse().unwrap()..=last.parse::<usize>().unwrap()).contains(&bucket)
            })
        };
        rules.iter().find(|(matches, _)| is_met(matches)).unwrap().1
    }

    #[test]
    fn maps_each_bucket_to_its_owner() {
        for count in [1, 2, 3, 40] {
            let targets: Vec<IpAddr> = (0..count).map(|last| [10, 1, 0, last].into()).collect();
            let rules = sticky_matches(Family::V4, &targets);
            let buckets = if count == 40 { 256 } else { 128 };
            for bucket in 0..buckets {
                let owner = targets[session_affinity::choose(bucket, &targets).unwrap()];
                assert_eq!(chosen(&rules, bucket), owner, "bucket {bucket} of {count} targets");
            }
            let mask = format!("12&{:#x}=", buckets - 1);
            let (_, others) = rules.split_last().unwrap();
            assert!(others.iter().all(|(matches, _)| matches.contains(&mask)), "{rules:?}");
        }
    }
}
