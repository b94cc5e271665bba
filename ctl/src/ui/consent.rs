//! Asks for consent to the consequences of a change, which only the leader derives.
//!
//! A refused request changes nothing, so a command sends it first and asks afterwards. A command
//! that sends several requests asks about all of them before the first.

use std::io::IsTerminal;

use shoal_proto::api::consequence::{Consent, refused};
use shoal_proto::v1::{Consequence, ConsequenceKind, PlanShutdownRequest};
use tonic::Status;

use crate::client::Client;
use crate::ui::confirm;

/// Makes a call with `consent`. If it is refused for lack of consent, asks the user, adds the
/// answer to `consent` and repeats the call.
///
/// # Errors
///
/// Returns the call's error, which without a terminal may be the refusal, or `CANCELLED` if the
/// user declines.
pub(crate) async fn with_consent<T>(
    client: &Client,
    consent: &mut Consent,
    mut call: impl AsyncFnMut(&mut Client) -> Result<T, Status>,
) -> Result<T, Status> {
    loop {
        let mut accepting = client.accepting(*consent);
        let error = match call(&mut accepting).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        *consent = ask_after(error, *consent)?;
    }
}

/// Asks about the consequences for which a call with `consent` was refused. Returns the consent for
/// the next attempt.
///
/// # Errors
///
/// Returns `error` if more consent would not help or stdin is not a terminal, and `CANCELLED` if
/// the user declines.
pub(crate) fn ask_after(error: Status, consent: Consent) -> Result<Consent, Status> {
    let consequences = refused(&error);
    let lacks_consent = extended(consent, &consequences) != consent;
    if !lacks_consent || !std::io::stdin().is_terminal() {
        return Err(error);
    }
    ask(&consequences, consent)
}

/// Lists `consequences` and asks once. Returns `consent` with their kinds added.
fn ask(consequences: &[Consequence], consent: Consent) -> Result<Consent, Status> {
    if !std::io::stdin().is_terminal() {
        return Err(Status::failed_precondition(refusal_message(consequences)));
    }

    list(consequences);
    if !confirm::prompt("Continue?")? {
        return Err(Status::cancelled("canceled"));
    }
    Ok(extended(consent, consequences))
}

/// Prints `consequences` to stderr, ahead of a question.
pub(crate) fn list(consequences: &[Consequence]) {
    confirm::list("This command", consequences.iter().map(|found| found.description.clone()));
}

/// Returns `consent` with the kinds of `consequences` added.
pub(crate) fn extended(consent: Consent, consequences: &[Consequence]) -> Consent {
    consequences.iter().map(Consequence::kind).fold(consent, Consent::with)
}

/// Returns the flag that accepts `consequences`.
pub(crate) fn flag_for(consequences: &[Consequence]) -> String {
    format!("--accept {}", extended(Consent::default(), consequences))
}

fn refusal_message(consequences: &[Consequence]) -> String {
    let descriptions: Vec<&str> =
        consequences.iter().map(|found| found.description.as_str()).collect();
    format!(
        "the change needs consent, because it {}; to continue, repeat the command with {}",
        descriptions.join("; it "),
        flag_for(consequences)
    )
}

/// The consequences of stopping or removing several stacks or services together.
pub(crate) struct ShutdownPlan {
    /// The consequences that lack consent.
    consequences: Vec<Consequence>,
    /// The consent for the individual requests, apart from `consequences`.
    consent: Consent,
}

impl ShutdownPlan {
    /// Has the leader plan `request`.
    ///
    /// # Errors
    ///
    /// Fails if the leader is unavailable, or the user may not change one of the targets.
    pub(crate) async fn fetch(
        client: &Client,
        request: PlanShutdownRequest,
        consent: Consent,
    ) -> Result<Self, Status> {
        let has_several_targets = request.stacks.len() + request.services.len() > 1;
        let mut accepting = client.accepting(consent);
        let consequences = accepting.stacks.plan_shutdown(request).await?.into_inner().consequences;

        // One request may stop an auth service whose last user a later request stops. The plan judges
        // only the final state, so it does not list that outage.
        let consent =
            if has_several_targets { consent.with(ConsequenceKind::AuthOutage) } else { consent };
        Ok(Self { consequences, consent })
    }

    /// Returns whether [`Self::confirm`] needs the user's answer.
    pub(crate) fn has_question(&self) -> bool {
        !self.consequences.is_empty()
    }

    /// Asks about the consequences, if there are any. Returns the consent for the requests.
    ///
    /// # Errors
    ///
    /// Fails if the user declines, or cannot be asked because stdin is not a terminal.
    pub(crate) fn confirm(self) -> Result<Consent, Status> {
        if self.has_question() { ask(&self.consequences, self.consent) } else { Ok(self.consent) }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::StatusExt;
    use shoal_proto::api::consequence::attach;
    use shoal_proto::v1::ErrorReason;

    use super::*;

    fn consequence(kind: ConsequenceKind, description: &str) -> Consequence {
        let object = "shop".to_owned();
        Consequence { kind: kind.into(), object, description: description.to_owned() }
    }

    #[test]
    fn refusal_names_every_consequence_and_the_flag() {
        let consequences = [
            consequence(ConsequenceKind::AuthOutage, "stops a"),
            consequence(ConsequenceKind::AuthOutage, "stops b"),
            consequence(ConsequenceKind::LostSource, "deletes c"),
        ];
        assert_eq!(
            refusal_message(&consequences),
            "the change needs consent, because it stops a; it stops b; it deletes c; to continue, \
             repeat the command with --accept auth-outage,lost-source"
        );
    }

    #[test]
    fn call_is_not_repeated_unless_more_consent_would_help() {
        let consent = Consent::default().with(ConsequenceKind::AuthOutage);
        let refusal =
            Status::failed_precondition("refused").with_reason(ErrorReason::ConsentRequired);
        let refusal = attach(refusal, &[consequence(ConsequenceKind::AuthOutage, "stops a")]);

        for error in [refusal, Status::not_found("missing")] {
            let message = error.message().to_owned();
            assert_eq!(ask_after(error, consent).unwrap_err().message(), message);
        }
    }
}
