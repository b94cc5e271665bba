//! Parses Linux signal names and numbers, as used in Dockerfiles, compose files and API requests.

/// Names of signals 1 to 31 without the `SIG` prefix, in the x86 and ARM numbering (signal(7)).
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];
/// The first real-time signal. As in Docker, this is glibc's value.
const RTMIN: i32 = 34;
const RTMAX: i32 = 64;

/// Returns the number of a signal such as `SIGINT`, `int`, `2` or `RTMIN+3`, or `None` if Linux has
/// no such signal.
#[must_use]
pub fn parse(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse() {
        return (1..=RTMAX).contains(&number).then_some(number);
    }
    let upper = text.to_ascii_uppercase();
    let name = match upper.strip_prefix("SIG").unwrap_or(&upper) {
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        name => name,
    };
    let (base, offset) = match name.split_at_checked("RTMIN".len()) {
        Some(("RTMIN", offset)) => (RTMIN, offset),
        Some(("RTMAX", offset)) => (RTMAX, offset),
        _ => return (1..).zip(NAMES).find_map(|(number, known)| (known == name).then_some(number)),
    };
    let offset = match offset {
        "" => 0,
        signed if signed.starts_with(['+', '-']) => signed.parse().ok()?,
        _ => return None,
    };
    base.checked_add(offset).filter(|number| (RTMIN..=RTMAX).contains(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_by_name_and_number() {
        for (text, number) in
            [("SIGTERM", 15), ("term", 15), ("9", 9), ("SIGRTMIN+3", 37), ("RTMAX-1", 63)]
        {
            assert_eq!(parse(text), Some(number), "{text}");
        }
        for text in ["SIGNOTHING", "0", "65", "RTMIN+99", "RTMIN+2147483647", ""] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn aliases_have_the_number_of_their_signal() {
        assert_eq!(["SIGIOT", "CLD", "poll"].map(parse), [6, 17, 29].map(Some));
    }
}
