//! Parses per-process resource limits in the syntax of `docker run --ulimit`.

use crate::v1::Ulimit;

/// An invalid ulimit. Holds the input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UlimitError {
    /// The input is malformed.
    #[error("{0:?} is not of the form NAME=SOFT[:HARD]")]
    Syntax(String),
    /// The soft limit is higher than the hard limit.
    #[error("{0:?}: the soft limit exceeds the hard limit")]
    SoftAboveHard(String),
}

/// Parses `NAME=SOFT[:HARD]`. Both `unlimited` and -1 mean no limit.
///
/// # Errors
///
/// Returns an error if the input is malformed or the soft limit exceeds the hard limit.
pub fn parse(text: &str) -> Result<Ulimit, UlimitError> {
    let invalid = || UlimitError::Syntax(text.to_owned());
    let (name, values) = text.split_once('=').ok_or_else(invalid)?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    let number = |text: &str| match text {
        "unlimited" => Ok(-1),
        text => text.parse::<i64>().map_err(|_| invalid()),
    };
    let (soft, hard) = (number(soft)?, number(hard)?);
    if hard >= 0 && !(0..=hard).contains(&soft) {
        return Err(UlimitError::SoftAboveHard(text.to_owned()));
    }
    Ok(Ulimit { name: name.to_owned(), soft, hard })
}
