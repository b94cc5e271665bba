//! Placement constraints as in Swarm, such as `node.labels.zone==eu` and `node.role!=manager`,
//! extended with `in (…)`, `not in (…)`, `exists`, `not exists`, `<` and `>`.

mod contradiction;

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use shoal_proto::v1::{FormerNode, NodeRole};

pub use contradiction::contradiction;

use crate::store::Node;

/// A parsed placement constraint.
#[derive(Debug, Clone, PartialEq)]
pub struct Constraint {
    subject: Subject,
    rule: Rule,
}

/// The node attribute that a constraint or spread preference refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// `node.id`
    Id,
    /// `node.hostname`: the node name, which defaults to the host name.
    Hostname,
    /// `node.ip`
    Ip,
    /// `node.role`
    Role,
    /// `node.platform.os`
    PlatformOs,
    /// `node.platform.arch`
    PlatformArch,
    /// `node.labels.NAME`: a label set by an operator.
    Label(String),
    /// `engine.labels.NAME`: a label set with the agent's flags.
    EngineLabel(String),
}

#[derive(Debug, Clone, PartialEq)]
enum Rule {
    /// Matches any of `values`, or none of them if `wanted` is false.
    OneOf {
        values: Vec<Value>,
        wanted: bool,
    },
    /// Requires the attribute to be set, or to be missing if `wanted` is false.
    Exists {
        wanted: bool,
    },
    Less(f64),
    Greater(f64),
}

#[derive(Debug, Clone, PartialEq)]
enum Value {
    Text(String),
    Range(IpNet),
}

/// Error returned when a string is not a valid constraint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConstraintError {
    /// The constraint has no operator.
    #[error(
        "constraint {text:?} has no operator; write it as node.labels.zone==eu; valid operators: \
         ==, !=, in (A, B), not in (A, B), exists, not exists, < and >"
    )]
    Operator {
        /// The invalid constraint.
        text: String,
    },
    /// The constraint refers to an unknown node attribute.
    #[error("constraint {text:?}: {source}")]
    Subject {
        /// The invalid constraint.
        text: String,
        /// The underlying error.
        #[source]
        source: SubjectError,
    },
    /// The value is invalid for the attribute or operator.
    #[error("constraint {text:?}: {value:?} is not {wanted}")]
    Value {
        /// The invalid constraint.
        text: String,
        /// The invalid value.
        value: String,
        /// Description of the expected value.
        wanted: &'static str,
    },
}

/// Error returned for an unknown node attribute.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown subject {subject:?}; use node.id, node.hostname, node.ip, node.role, \
     node.platform.os, node.platform.arch, node.labels.NAME or engine.labels.NAME"
)]
pub struct SubjectError {
    /// The unknown attribute.
    pub subject: String,
}

impl FromStr for Subject {
    type Err = SubjectError;

    fn from_str(text: &str) -> Result<Self, SubjectError> {
        let label = |prefix: &str| {
            text.strip_prefix(prefix).filter(|name| !name.is_empty()).map(str::to_owned)
        };
        Ok(match text {
            "node.id" => Self::Id,
            "node.hostname" => Self::Hostname,
            "node.ip" => Self::Ip,
            "node.role" => Self::Role,
            "node.platform.os" => Self::PlatformOs,
            "node.platform.arch" => Self::PlatformArch,
            _ => match (label("node.labels."), label("engine.labels.")) {
                (Some(name), _) => Self::Label(name),
                (None, Some(name)) => Self::EngineLabel(name),
                (None, None) => return Err(SubjectError { subject: text.to_owned() }),
            },
        })
    }
}

impl Subject {
    /// Returns the node's value for this attribute, or `None` if it has none.
    #[must_use]
    pub fn value(&self, node: &Node) -> Option<String> {
        let platform = || node.description.platform.clone().unwrap_or_default();
        match self {
            Self::Id => Some(node.id.to_string()),
            Self::Hostname => Some(node.spec.name.clone()),
            Self::Ip => address(&node.status.address).map(|address| address.to_string()),
            Self::Role => Some(node.spec.role().to_string()),
            Self::PlatformOs => Some(platform().os),
            Self::PlatformArch => Some(platform().architecture),
            Self::Label(name) => node.spec.labels.get(name).cloned(),
            Self::EngineLabel(name) => node.description.labels.get(name).cloned(),
        }
    }
}

/// Returns the IP of an advertised address.
fn address(text: &str) -> Option<IpAddr> {
    let host = text.rsplit_once(':').map_or(text, |(host, _)| host);
    host.trim_matches(['[', ']']).parse().or_else(|_| text.parse()).ok()
}

/// Splits a constraint into subject, operator and operand.
fn split(text: &str) -> Option<(&str, &str, &str)> {
    // `a==b` and `a!=b` need no spaces; a value may hold anything.
    let symbols = ["==", "!=", "<", ">"].into_iter();
    let first = symbols.filter_map(|symbol| Some((text.find(symbol)?, symbol))).min();
    if let Some((at, symbol)) = first {
        return Some((text[..at].trim(), symbol, text[at + symbol.len()..].trim()));
    }
    let (subject, rest) = text.trim().split_once(char::is_whitespace)?;
    let rest = rest.trim();
    match rest {
        "exists" => return Some((subject, "exists", "")),
        "not exists" | "!exists" => return Some((subject, "not exists", "")),
        _ => {}
    }
    let (operator, list) = match (rest.strip_prefix("not in"), rest.strip_prefix("in")) {
        (Some(list), _) => ("not in", list),
        (None, Some(list)) => ("in", list),
        (None, None) => return None,
    };
    let list = list.trim().strip_prefix('(')?.strip_suffix(')')?;
    Some((subject, operator, list))
}

impl FromStr for Constraint {
    type Err = ConstraintError;

    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        let missing_operator = || ConstraintError::Operator { text: text.to_owned() };
        let (subject, symbol, value) = split(text).ok_or_else(missing_operator)?;
        let subject: Subject = subject
            .parse()
            .map_err(|source| ConstraintError::Subject { text: text.to_owned(), source })?;
        let wrong = |value: &str, wanted| ConstraintError::Value {
            text: text.to_owned(),
            value: value.to_owned(),
            wanted,
        };
        let parse_value = |value: &str| match subject {
            Subject::Ip => {
                let range = value.parse::<IpNet>().ok();
                let range = range.or_else(|| value.parse::<IpAddr>().ok().map(IpNet::from));
                range.map(Value::Range).ok_or_else(|| wrong(value, "an address or a CIDR range"))
            }
            Subject::PlatformArch => Ok(Value::Text(architecture(value).to_owned())),
            _ => Ok(Value::Text(value.to_owned())),
        };
        let number = |value: &str| {
            value.parse::<f64>().map_err(|_| wrong(value, "a number to compare with"))
        };
        let rule = match symbol {
            "==" | "!=" => {
                Rule::OneOf { values: vec![parse_value(value)?], wanted: symbol == "==" }
            }
            "in" | "not in" => {
                let values = value.split(',').map(str::trim);
                let is_empty = value.trim().is_empty();
                let values = values.filter(|_| !is_empty).map(parse_value);
                Rule::OneOf { values: values.collect::<Result<_, _>>()?, wanted: symbol == "in" }
            }
            "<" => Rule::Less(number(value)?),
            ">" => Rule::Greater(number(value)?),
            _ => Rule::Exists { wanted: symbol == "exists" },
        };
        Ok(Self { subject, rule })
    }
}

/// Maps a uname(2) architecture name to its OCI name.
fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "i386" | "i686" => "386",
        name => name,
    }
}

impl Constraint {
    /// Returns whether a node reports the constraint's attribute itself, and could thus forge it.
    pub(crate) fn is_self_reported(&self) -> bool {
        !matches!(self.subject, Subject::Id | Subject::Role | Subject::Label(_))
    }

    /// Returns whether the node satisfies the constraint. A missing label is not equal to, less
    /// than or greater than any value.
    #[must_use]
    pub fn matches(&self, node: &Node) -> bool {
        self.holds(self.subject.value(node).as_deref())
    }

    /// Works like [`Self::matches`], but a manager that is being demoted is not yet a worker, because
    /// it still holds the cluster's secrets.
    pub(super) fn matches_strictly(&self, node: &Node) -> bool {
        let suits_present_role = self.subject != Subject::Role
            || self.holds(Some(node.effective_role().to_string().as_str()));
        suits_present_role && self.matches(node)
    }

    /// Returns whether a lost node would satisfy the constraint on the platform of its `successor`.
    pub(super) fn matches_former(&self, former: &FormerNode, successor: &Node) -> bool {
        let value = match &self.subject {
            Subject::Id => Some(former.id.clone()),
            Subject::Hostname => Some(former.name.clone()),
            Subject::Ip => address(&former.address).map(|address| address.to_string()),
            Subject::Role if former.manager => Some(NodeRole::Manager.to_string()),
            Subject::Role => Some(NodeRole::Worker.to_string()),
            Subject::PlatformOs | Subject::PlatformArch => self.subject.value(successor),
            Subject::Label(name) => former.labels.get(name).cloned(),
            Subject::EngineLabel(name) => former.engine_labels.get(name).cloned(),
        };
        self.holds(value.as_deref())
    }

    /// Evaluates the constraint against an attribute value.
    fn holds(&self, actual: Option<&str>) -> bool {
        let compare = |holds: &dyn Fn(f64) -> bool| {
            actual.and_then(|actual| actual.parse().ok()).is_some_and(holds)
        };
        match &self.rule {
            Rule::Exists { wanted } => actual.is_some() == *wanted,
            Rule::Less(bound) => compare(&|actual| actual < *bound),
            Rule::Greater(bound) => compare(&|actual| actual > *bound),
            Rule::OneOf { values, wanted } => {
                let is_listed = actual.is_some_and(|actual| {
                    values.iter().any(|value| match value {
                        Value::Text(text) => text == actual,
                        Value::Range(range) => {
                            actual.parse::<IpAddr>().is_ok_and(|actual| range.contains(&actual))
                        }
                    })
                });
                is_listed == *wanted
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node;
    use shoal_proto::v1::Platform;

    fn eu() -> Node {
        let mut node = node(1);
        node.spec.labels.insert("zone".to_owned(), "eu".to_owned());
        node.spec.labels.insert("cores".to_owned(), "8".to_owned());
        node.description.labels.insert("disk".to_owned(), "ssd".to_owned());
        node.description.hostname = "host1".to_owned();
        node.spec.name = "web1".to_owned();
        node.description.platform = Some(Platform {
            architecture: "amd64".to_owned(),
            os: "linux".to_owned(),
            ..Platform::default()
        });
        node.status.address = "10.1.2.3:2377".to_owned();
        node
    }

    #[test]
    fn evaluates_constraints() {
        for (text, holds) in [
            ("node.labels.zone==eu", true),
            ("node.labels.zone == us", false),
            ("node.labels.zone!=us", true),
            ("node.labels.rack!=us", true),
            ("node.labels.rack==", false),
            ("node.labels.zone in (us, eu)", true),
            ("node.labels.zone not in (us, eu)", false),
            ("node.labels.rack not in (us)", true),
            ("node.labels.zone exists", true),
            ("node.labels.rack exists", false),
            ("node.labels.rack not exists", true),
            ("node.labels.cores > 7.5", true),
            ("node.labels.cores<8", false),
            ("node.labels.zone > 1", false),
            ("node.labels.rack < 1", false),
            ("engine.labels.disk==ssd", true),
            ("node.hostname==web1", true),
            ("node.hostname==host1", false),
            ("node.role==worker", true),
            ("node.platform.os==linux", true),
            ("node.platform.arch==x86_64", true),
            ("node.ip==10.1.0.0/16", true),
            ("node.ip!=10.1.2.3", false),
            ("node.ip in (192.168.0.0/16, 10.1.2.0/24)", true),
            ("node.labels.zone==a>b", false),
        ] {
            assert_eq!(text.parse::<Constraint>().unwrap().matches(&eu()), holds, "{text}");
        }
    }

    #[test]
    fn reports_parse_errors() {
        for (text, expected) in [
            ("node.labels.zone", "has no operator"),
            ("node.labels.zone in eu", "has no operator"),
            ("node.zone==eu", "unknown subject \"node.zone\""),
            ("node.labels.==eu", "unknown subject"),
            ("node.ip==home", "\"home\" is not an address or a CIDR range"),
            ("node.labels.cores > many", "\"many\" is not a number"),
        ] {
            let error = text.parse::<Constraint>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
