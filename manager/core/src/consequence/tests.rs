//! Tests of the judgment of findings.

use super::*;

/// Returns the verdict on one finding of each of `kinds`.
fn verdict(kinds: &[Kind], origin: Origin, consent: Consent) -> Verdict {
    let store = Store::default();
    let written = BTreeSet::new();
    let request = Request { consent, ..Request::new(origin) };
    let mut review = Review {
        before: &store,
        after: &store,
        request,
        written: &written,
        found: BTreeSet::new(),
        suspected: BTreeSet::new(),
    };
    for kind in kinds {
        review.add(*kind, "app", "has an effect");
    }
    review.judge()
}

#[test]
fn only_consent_to_its_own_kind_admits_a_consequence() {
    for kind in Kind::all() {
        let others: Consent = Kind::all().filter(|other| *other != kind).collect();
        for origin in Origin::ALL {
            let expected = decision(kind, origin);
            let is_refused = verdict(&[kind], origin, others).accept().is_err();
            assert_eq!(is_refused, expected == Decision::Ask, "{kind} in {origin:?}");

            let warnings = verdict(&[kind], origin, Consent::default().with(kind)).accept();
            let is_silent = warnings.unwrap().is_empty();
            assert_eq!(is_silent, expected == Decision::Ignore, "{kind} in {origin:?}");
        }
    }
}

#[test]
fn refusal_names_only_the_missing_consent() {
    let consent = Consent::default().with(Kind::OtherData);
    let refusal = verdict(&[Kind::OtherData, Kind::AuthOutage], Origin::Deploy, consent).accept();
    assert_eq!(refusal.unwrap_err().kinds().to_string(), "auth-outage");
}
