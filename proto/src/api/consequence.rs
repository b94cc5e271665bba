//! The names of the kinds of consequences, a client's consent to them, and the refusal without it.

use std::fmt;
use std::str::FromStr;

use tonic::Status;

use crate::StatusExt as _;
use crate::v1::{Consequence, ConsequenceKind, ErrorReason};

/// Metadata key with the [`Consent`] of a call.
pub const ACCEPT_KEY: &str = "shoal-accept";
/// Key of the error detail that has one line, `KIND OBJECT<tab>DESCRIPTION`, per consequence.
const DETAIL_KEY: &str = "consequences";
const KIND_PREFIX: &str = "CONSEQUENCE_KIND_";
/// Maximum number of consequences that the text of a refusal lists.
const MAX_LISTED: usize = 20;
/// Maximum number of consequences in the details of a refusal, which are sent in headers.
const MAX_DETAILS: usize = 200;

impl ConsequenceKind {
    /// Returns every kind except [`Self::Unspecified`].
    pub fn all() -> impl Iterator<Item = Self> {
        // Numbers can be reserved, and a consent has 64 bits.
        (1_i32..64).filter_map(|number| Self::try_from(number).ok())
    }
}

/// Writes the name that `--accept` takes, such as `auth-outage`.
impl fmt::Display for ConsequenceKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.as_str_name().trim_start_matches(KIND_PREFIX);
        formatter.write_str(&name.to_ascii_lowercase().replace('_', "-"))
    }
}

/// Error returned for a name that is not a kind of consequence.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown kind of consequence {0:?}; valid values: {valid}", valid = Consent::all())]
pub struct UnknownKind(String);

impl FromStr for ConsequenceKind {
    type Err = UnknownKind;

    fn from_str(name: &str) -> Result<Self, UnknownKind> {
        let found = Self::all().find(|kind| kind.to_string() == name);
        found.ok_or_else(|| UnknownKind(name.to_owned()))
    }
}

/// The kinds of consequences that a user accepts. Its text form is a comma-separated list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Consent(u64);

impl Consent {
    /// Returns the consent to every kind.
    #[must_use]
    pub fn all() -> Self {
        ConsequenceKind::all().collect()
    }

    /// Returns this consent, extended to `kind`.
    #[must_use]
    pub fn with(self, kind: ConsequenceKind) -> Self {
        Self(self.0 | (1 << kind as u32))
    }

    /// Returns whether the user accepts `kind`.
    #[must_use]
    pub fn covers(self, kind: ConsequenceKind) -> bool {
        self.with(kind) == self
    }

    /// Returns the accepted kinds.
    pub fn kinds(self) -> impl Iterator<Item = ConsequenceKind> {
        ConsequenceKind::all().filter(move |kind| self.covers(*kind))
    }
}

impl FromIterator<ConsequenceKind> for Consent {
    fn from_iter<I: IntoIterator<Item = ConsequenceKind>>(kinds: I) -> Self {
        kinds.into_iter().fold(Self::default(), Self::with)
    }
}

impl fmt::Display for Consent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.kinds().map(|kind| kind.to_string()).collect();
        formatter.write_str(&names.join(","))
    }
}

impl FromStr for Consent {
    type Err = UnknownKind;

    fn from_str(list: &str) -> Result<Self, UnknownKind> {
        let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.map(ConsequenceKind::from_str).collect()
    }
}

/// Error returned for a change whose consequences lack consent.
#[derive(Debug, Clone, PartialEq)]
pub struct ConsentRequired(pub Vec<Consequence>);

impl ConsentRequired {
    /// Returns the missing consent.
    #[must_use]
    pub fn kinds(&self) -> Consent {
        self.0.iter().map(Consequence::kind).collect()
    }

    /// Returns the refusal of a call. Its message names the `ctl` command that can consent, such as
    /// "stack deploy", because Docker's clients cannot.
    #[must_use]
    pub fn to_status(&self, command: Option<&str>) -> Status {
        let kinds = self.kinds();
        let status = if kinds == Consent::default().with(ConsequenceKind::MirrorRemoval) {
            self.mirror_refusal()
        } else {
            let command = match command {
                Some(command) => format!("\"ctl {command}\""),
                None => "the ctl command".to_owned(),
            };
            let message = format!("{self}; to continue, run {command} with --accept {kinds}");
            Status::failed_precondition(message).with_reason(ErrorReason::ConsentRequired)
        };
        attach(status, &self.0[..self.0.len().min(MAX_DETAILS)])
    }

    /// Returns the refusal for a lost mirror, which has its own documented reason and flag.
    fn mirror_refusal(&self) -> Status {
        let names: Vec<&str> = self.0.iter().map(|found| found.object.as_str()).collect();
        let names = names.join(", ");
        let message = format!(
            "volume {names} would lose its mirror and no longer fail over; restore x-shoal-mirror \
             in the compose file, or accept that when you deploy (--remove-mirrors)"
        );
        Status::failed_precondition(message).with_object(
            ErrorReason::MirrorRemoval,
            "volume",
            &names,
        )
    }
}

impl fmt::Display for ConsentRequired {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed: Vec<&str> =
            self.0.iter().take(MAX_LISTED).map(|found| found.description.as_str()).collect();
        write!(formatter, "the change needs consent, because it {}", listed.join("; it "))?;

        match self.0.len() - listed.len() {
            0 => Ok(()),
            rest => write!(formatter, "; it has {rest} more consequences"),
        }
    }
}

impl std::error::Error for ConsentRequired {}

/// Adds the consequences that lack consent to a refusal that already has a reason.
#[must_use]
pub fn attach(refusal: Status, consequences: &[Consequence]) -> Status {
    let lines: Vec<String> = consequences
        .iter()
        .map(|found| format!("{} {}\t{}", found.kind(), found.object, found.description))
        .collect();
    refusal.with_detail(DETAIL_KEY, &lines.join("\n"))
}

/// Returns the consequences for which `status` refuses a call, or none if it is another error.
/// Kinds that this build does not know are omitted.
#[must_use]
pub fn refused(status: &Status) -> Vec<Consequence> {
    status.detail(DETAIL_KEY).unwrap_or_default().lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Consequence> {
    let (name, rest) = line.split_once(' ')?;
    let (object, description) = rest.split_once('\t')?;
    Some(Consequence {
        kind: ConsequenceKind::from_str(name).ok()?.into(),
        object: object.to_owned(),
        description: description.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consent_covers_only_the_named_kinds() {
        let consent: Consent = "auth-outage, other-data".parse().unwrap();
        assert_eq!(consent.to_string(), "other-data,auth-outage");
        assert!(!consent.covers(ConsequenceKind::PublicRoute));
        assert_eq!(Consent::all().to_string().parse(), Ok(Consent::all()));
        assert!("all".parse::<Consent>().is_err());
    }

    #[test]
    fn refusal_carries_its_consequences() {
        let consequences = [Consequence {
            kind: ConsequenceKind::OtherData.into(),
            object: "/srv/shop data".to_owned(),
            description: "starts service shop_db on empty data".to_owned(),
        }];
        let status = Status::failed_precondition("").with_reason(ErrorReason::ConsentRequired);
        assert!(refused(&status).is_empty());
        assert_eq!(refused(&attach(status, &consequences)), consequences);
    }
}
