//! Names of signals, as Dockerfiles and compose files have them.

/// Those of Linux, without SIG.
const NAMES: &str = "HUP INT QUIT ILL TRAP ABRT IOT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD \
                     CLD CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO POLL PWR SYS";
/// From the first real-time signal to the last.
const REAL_TIME: u32 = 30;

/// Whether a text is a signal's name, with or without SIG, or its number.
#[must_use]
pub fn is_one(text: &str) -> bool {
    if let Ok(number) = text.parse::<u32>() {
        return (1..=64).contains(&number);
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let offset = name.strip_prefix("RTMIN").map(|rest| (rest, '+'));
    match offset.or_else(|| name.strip_prefix("RTMAX").map(|rest| (rest, '-'))) {
        Some(("", _)) => true,
        Some((rest, sign)) => {
            let number = rest.strip_prefix(sign).and_then(|number| number.parse().ok());
            number.is_some_and(|number: u32| number <= REAL_TIME)
        }
        None => NAMES.split(' ').any(|known| known == name),
    }
}
