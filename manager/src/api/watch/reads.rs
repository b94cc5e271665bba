//! The kinds of objects that listings read, so that a watch can name the listings that a commit has
//! left as they were.
//!
//! A client must assume that every commit affects a method that has no entry. A handler that starts
//! to read another kind needs that kind in its entry, or open views miss changes.

use shoal_proto::v1::ObjectKind::{
    self, Alert, Cluster, Container, JobRun, Network, Node, Notifier, PastAlert, Payload, Revision,
    Service, Stack, Task, Token,
};

/// The kinds that a response depends on.
enum Reads {
    Only(&'static [ObjectKind]),
    /// For a method that applies many rules. It also depends on any kind that is added later.
    AllBut(&'static [ObjectKind]),
}

use Reads::{AllBut, Only};

const WORKLOADS: Reads = AllBut(&[Token, Notifier, PastAlert, JobRun]);

const METHODS: [(&str, Reads); 18] = [
    ("GetBackupPolicy", WORKLOADS),
    ("GetCluster", Only(&[Cluster, Node])),
    ("GetClusterStatus", AllBut(&[PastAlert, JobRun])),
    ("GetIngress", WORKLOADS),
    ("GetNetwork", Only(&[Network, Stack, Service, Task, Container, Node])),
    ("GetNodeImpact", WORKLOADS),
    ("GetOidcProvider", Only(&[Cluster])),
    ("ListAlerts", Only(&[Alert, PastAlert])),
    ("ListClosedPorts", WORKLOADS),
    ("ListImageUpdates", WORKLOADS),
    ("ListJobRuns", Only(&[JobRun, Stack, Service])),
    ("ListLoginSessions", Only(&[Token, Cluster])),
    ("ListNotifiers", Only(&[Notifier])),
    ("ListOperations", AllBut(&[Notifier, PastAlert, JobRun])),
    ("ListPayloads", Only(&[Payload, Stack, Service, Revision, Task])),
    ("ListRoutes", WORKLOADS),
    ("ListTokens", Only(&[Token])),
    ("ListUsers", Only(&[Token, Cluster])),
];

/// Returns the methods whose responses do not depend on the `changed` kinds.
pub(super) fn unaffected_methods(changed: &[ObjectKind]) -> Vec<String> {
    let is_affected = |reads: &Reads| match reads {
        Only(kinds) => changed.iter().any(|kind| kinds.contains(kind)),
        AllBut(kinds) => changed.iter().any(|kind| !kinds.contains(kind)),
    };
    let unaffected = METHODS.iter().filter(|(_, reads)| !is_affected(reads));
    unaffected.map(|(name, _)| (*name).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_affects_only_the_methods_that_read_its_kind() {
        let cases: [(&[ObjectKind], &str, bool); 7] = [
            (&[], "GetClusterStatus", false),
            (&[], "ListServices", true),
            (&[Task], "ListTokens", false),
            (&[Task], "ListRoutes", true),
            (&[Token], "ListRoutes", false),
            (&[Task, Token], "ListTokens", true),
            (&[Task, Token], "ListRoutes", true),
        ];
        for (changed, method, is_affected) in cases {
            let is_listed = unaffected_methods(changed).iter().any(|name| name == method);
            assert_eq!(!is_listed, is_affected, "{method} after {changed:?}");
        }
    }
}
