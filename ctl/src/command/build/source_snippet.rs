//! What is wrong with a Dockerfile, with the lines around it.

/// Lines before and after.
const AROUND: usize = 2;

/// The agent's words. Where they are about a line of the Dockerfile, that is shown with those around it, in the place
/// of the one line that the agent shows.
pub(super) fn around(message: &str, name: &str, dockerfile: &str) -> String {
    let mut shown = Vec::new();
    let mut is_replaced = false;
    for line in message.lines() {
        if is_replaced && line.starts_with(' ') {
            continue;
        }
        shown.push(line.to_owned());
        let place = place(line, name);
        is_replaced = place.is_some();
        if let Some((line, column)) = place {
            shown.extend(excerpt(dockerfile, line, column));
        }
    }
    shown.join("\n")
}

/// Line and column of `NAME:LINE:COLUMN: …`.
fn place(text: &str, name: &str) -> Option<(usize, usize)> {
    let mut parts = text.strip_prefix(name)?.strip_prefix(':')?.splitn(3, ':');
    let mut number = || parts.next()?.parse().ok().filter(|number| *number > 0);
    Some((number()?, number()?))
}

fn excerpt(text: &str, at: usize, column: usize) -> Vec<String> {
    let lines: Vec<&str> = text.lines().collect();
    // An instruction goes on behind a backslash, or what `# escape=` says instead.
    let goes_on = |line: &&&str| line.trim_end().ends_with(['\\', '`']);
    let last = at + lines.iter().skip(at - 1).take_while(goes_on).count();
    let end = (last + AROUND).min(lines.len());
    let width = end.to_string().len();
    let mut shown = Vec::new();
    for number in at.saturating_sub(AROUND).max(1)..=end {
        let mark = if (at..=last).contains(&number) { '>' } else { ' ' };
        let line = lines.get(number - 1).copied().unwrap_or_default();
        shown.push(format!(" {mark} {number:width$} | {line}").trim_end().to_owned());
        if number == at && column > 1 {
            shown.push(format!("   {:width$} | {}^", "", " ".repeat(column - 1)));
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::around;

    const FILE: &str = "FROM busybox\nARG A\nRUN make \\\n    all\nCMD x\nUSER 1\nENV A=b\n";

    #[test]
    fn the_whole_instruction_is_marked() {
        let told = "Dockerfile:3:1: RUN make all: exit code 2\n 3 | RUN make \\\n   | ^\nmore";
        let shown = "Dockerfile:3:1: RUN make all: exit code 2
   1 | FROM busybox
   2 | ARG A
 > 3 | RUN make \\
 > 4 |     all
   5 | CMD x
   6 | USER 1
more";
        assert_eq!(around(told, "Dockerfile", FILE), shown);
    }

    #[test]
    fn a_place_within_a_line_is_shown() {
        let shown = "a/Dockerfile:7:5: no
   5 | CMD x
   6 | USER 1
 > 7 | ENV A=b
     |     ^";
        assert_eq!(around("a/Dockerfile:7:5: no", "a/Dockerfile", FILE), shown);
    }

    #[test]
    fn what_is_about_no_line_stays_as_it_is() {
        for told in ["no space left: 3", "Dockerfile: not there", "other:3:1: x\n 3 | y"] {
            assert_eq!(around(told, "Dockerfile", FILE), told);
        }
    }
}
