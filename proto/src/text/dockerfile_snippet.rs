//! Renders a Dockerfile instruction together with its surrounding lines.

/// Number of context lines before and after the instruction.
const CONTEXT_LINES: usize = 2;

/// Returns numbered lines of `text` that mark the instruction at line `at` and `column`, both
/// 1-based.
///
/// Returns no lines if `at` is 0.
#[must_use]
pub fn excerpt(text: &str, at: usize, column: usize) -> Vec<String> {
    if at == 0 {
        return Vec::new();
    }
    let lines: Vec<&str> = text.lines().collect();
    // An instruction continues after a backslash, or after a backtick with `# escape=`.
    let continues = |line: &&&str| line.trim_end().ends_with(['\\', '`']);
    let last = at + lines.iter().skip(at - 1).take_while(continues).count();
    let end = (last + CONTEXT_LINES).min(lines.len());
    let width = end.to_string().len();
    let mut shown = Vec::new();
    for number in at.saturating_sub(CONTEXT_LINES).max(1)..=end {
        let mark = if (at..=last).contains(&number) { '>' } else { ' ' };
        let line = lines.get(number - 1).copied().unwrap_or_default();
        shown.push(format!(" {mark} {number:width$} | {line}").trim_end().to_owned());
        if number == at && column > 1 {
            shown.push(format!("   {:width$} | {}^", "", " ".repeat(column - 1)));
        }
    }
    shown
}
