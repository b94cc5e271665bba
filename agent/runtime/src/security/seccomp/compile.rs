//! Compiles a profile to a classic BPF program over `struct seccomp_data` (seccomp(2)). For each
//! architecture, a binary search on the system call number selects a verdict or a list of argument
//! checks.
//!
//! Ambiguous profiles are interpreted as in runc and libseccomp:
//! - An unconditional rule overrides conditional rules. Otherwise the first match wins.
//! - A rule with the default action is ignored.
//! - Multiple conditions on the same argument are alternatives.
//! - Calls above the highest number in the profile return ENOSYS, so callers can fall back.

use std::collections::BTreeMap;

use super::abi::Abi;
use super::bpf::{JUMP, JUMP_EQ, JUMP_GE, LOAD, RETURN, jump, op};
use super::condition::{Condition, FAIL};
use super::profile::{Action, Argument, Host, Operator, Profile, Rule};
use super::{ProfileError, arg_width};
use crate::sys::SockFilter;

pub(super) const OFFSET_NR: u32 = 0;
pub(super) const OFFSET_ARCH: u32 = 4;
/// SECCOMP_RET_KILL_THREAD, the verdict for architectures that the profile does not list.
const KILL: u32 = 0;
const ENOSYS: u16 = 38;
/// BPF_MAXINSNS
const MAX_LENGTH: usize = 4096;

/// Compiled rules for each system call number, in profile order. Each rule ends with its verdict.
type Calls = BTreeMap<u32, Vec<Vec<SockFilter>>>;

pub(super) fn compile(profile: &Profile, host: &Host) -> Result<Vec<SockFilter>, ProfileError> {
    let default = profile.default_action.ok_or(ProfileError::NoDefault)?;
    let default = (default, verdict(default, profile.default_errno_ret)?);
    let mut rules = Vec::new();
    for rule in &profile.syscalls {
        if rule.applies(host)? {
            rules.push((rule, verdict(rule.action, rule.errno_ret)?));
        }
    }

    let mut ranges = BTreeMap::<u32, Vec<Range>>::new();
    let abis = profile.abis(host.native)?;
    for abi in &abis {
        ranges.entry(abi.audit()).or_default().extend(compile_ranges(*abi, &rules, default)?);
    }
    // x32 has the same architecture value as x86-64, so it must be refused by number.
    if host.native == Abi::X86_64 && !abis.contains(&Abi::X32) {
        let refused = Range { first: Abi::X32_BIT, code: vec![op(RETURN, KILL)] };
        ranges.entry(host.native.audit()).or_default().push(refused);
    }

    let mut program = vec![op(LOAD, OFFSET_ARCH)];
    // Check the native architecture first because it is the common case.
    let native = host.native.audit();
    let native = ranges.remove(&native).map(|ranges| (native, ranges));
    for (audit, mut ranges) in native.into_iter().chain(ranges) {
        ranges.sort_by_key(|range| range.first);
        let search = search(&ranges);
        // For any other architecture, jump past the load and the search.
        program.push(jump(JUMP_EQ, audit, 1, 0));
        program.push(op(JUMP, search.len() as u32 + 1));
        program.push(op(LOAD, OFFSET_NR));
        program.extend(search);
    }

    program.push(op(RETURN, KILL));
    match program.len() {
        ..=MAX_LENGTH => Ok(program),
        length => Err(ProfileError::Length { length, max: MAX_LENGTH }),
    }
}

/// Filter code for the system calls from `first` up to the start of the next range.
struct Range {
    first: u32,
    code: Vec<SockFilter>,
}

/// Compiles the rules into contiguous ranges that cover every system call number of `abi`.
fn compile_ranges(
    abi: Abi,
    rules: &[(&Rule, u32)],
    (default_action, default): (Action, u32),
) -> Result<Vec<Range>, ProfileError> {
    let (calls, highest_listed) = collect_calls(abi, rules, default)?;
    // The verdict for system calls that are newer than the profile.
    let newer_verdict = match default_action {
        Action::Allow | Action::Log | Action::Trace => default,
        // The profile lists no system calls.
        _ if highest_listed == abi.first() => default,
        _ => errno(ENOSYS),
    };

    let mut ranges: Vec<Range> = Vec::new();
    let mut add = |first: u32, code: Vec<SockFilter>| {
        // Equal code extends the previous range.
        if ranges.last().is_none_or(|range| range.code != code) {
            ranges.push(Range { first, code });
        }
    };

    // The lowest number that no range covers yet. A gap before a listed call gets the default
    // verdict up to `highest_listed`, and `newer_verdict` above it.
    let mut uncovered = abi.first();
    for (number, cases) in calls {
        if uncovered < number && uncovered <= highest_listed {
            add(uncovered, vec![op(RETURN, default)]);
        }
        if uncovered.max(highest_listed + 1) < number {
            add(uncovered.max(highest_listed + 1), vec![op(RETURN, newer_verdict)]);
        }
        add(number, decide(cases, default));
        uncovered = number + 1;
    }

    if uncovered <= highest_listed {
        add(uncovered, vec![op(RETURN, default)]);
    }
    add(uncovered.max(highest_listed + 1), vec![op(RETURN, newer_verdict)]);
    Ok(ranges)
}

/// Compiles the rules whose verdict is not `default`, by system call. Also returns the highest
/// sequential number that any rule names.
fn collect_calls(
    abi: Abi,
    rules: &[(&Rule, u32)],
    default: u32,
) -> Result<(Calls, u32), ProfileError> {
    let mut calls = Calls::new();
    let mut highest_listed = abi.first();
    for (rule, verdict) in rules {
        for name in rule.names()? {
            // Skip system calls that this ABI does not have.
            let Some(number) = abi.number(name) else { continue };
            if abi.is_sequential(number) {
                highest_listed = highest_listed.max(number);
            }
            if *verdict == default {
                continue;
            }

            let narrow = |index| !abi.is_wide() || arg_width::is_narrow(name, index);
            let cases = cases(&rule.args, narrow, *verdict)?;
            calls.entry(number).or_default().extend(cases);

            if let Some(multiplexed) = abi.multiplexed(name) {
                // A multiplexed call passes its arguments in memory, which seccomp cannot inspect.
                // Fail closed: apply conditional deny rules unconditionally and skip conditional
                // allow rules.
                let is_allowed = matches!(rule.action, Action::Allow | Action::Log | Action::Trace);
                if rule.args.is_empty() || !is_allowed {
                    let operation = Argument {
                        index: 0,
                        op: Operator::MaskedEqual,
                        // ipc(2) stores a version in the upper bits.
                        value: 0xffff,
                        value_two: multiplexed.operation,
                    };
                    let cases = self::cases(&[operation], |_| true, *verdict)?;
                    calls.entry(multiplexed.number).or_default().extend(cases);
                }
            }
        }
    }
    Ok((calls, highest_listed))
}

/// Compiles a rule for one system call into one instruction sequence per alternative.
fn cases(
    arguments: &[Argument],
    narrow: impl Fn(u32) -> bool,
    verdict: u32,
) -> Result<Vec<Vec<SockFilter>>, ProfileError> {
    if let Some(argument) = arguments.iter().find(|argument| argument.index > 5) {
        return Err(ProfileError::Argument(argument.index));
    }

    let has_repeated_index = arguments.iter().enumerate().any(|(position, argument)| {
        arguments[..position].iter().any(|other| other.index == argument.index)
    });
    let alternatives: Vec<&[Argument]> =
        if has_repeated_index { arguments.chunks(1).collect() } else { vec![arguments] };

    let case = |arguments: &[Argument]| {
        let mut code = Vec::new();
        for argument in arguments {
            match Condition::new(argument, narrow(argument.index)) {
                Condition::Always => {}
                Condition::Never => return None,
                Condition::Check(check) => code.extend(check),
            }
        }

        // A failed check jumps past the verdict.
        let length = code.len();
        for (index, filter) in code.iter_mut().enumerate() {
            // At most six conditions of six instructions each, so the distance fits in a u8.
            let distance = (length - index) as u8;
            for target in [&mut filter.jt, &mut filter.jf] {
                if *target == FAIL {
                    *target = distance;
                }
            }
        }
        code.push(op(RETURN, verdict));
        Some(code)
    };
    Ok(alternatives.into_iter().filter_map(case).collect())
}

/// Joins the cases of one system call. A case that is only a verdict is unconditional, and wins.
fn decide(cases: Vec<Vec<SockFilter>>, default: u32) -> Vec<SockFilter> {
    match cases.iter().find(|case| case.len() == 1) {
        Some(always) => always.clone(),
        None => cases.into_iter().flatten().chain([op(RETURN, default)]).collect(),
    }
}

/// Emits a binary search over `ranges`. The system call number must be in the accumulator.
fn search(ranges: &[Range]) -> Vec<SockFilter> {
    if let [range] = ranges {
        return range.code.clone();
    }
    let (below, above) = ranges.split_at(ranges.len() / 2);
    let first = above[0].first;
    let (below, above) = (search(below), search(above));
    // A conditional jump skips at most 255 instructions, so a longer one needs a second jump.
    let mut code = match u8::try_from(below.len()) {
        Ok(length) => vec![jump(JUMP_GE, first, length, 0)],
        Err(_) => vec![jump(JUMP_GE, first, 0, 1), op(JUMP, below.len() as u32)],
    };
    code.extend(below);
    code.extend(above);
    code
}

pub(super) fn errno(number: u16) -> u32 {
    0x0005_0000 | u32::from(number)
}

/// Returns the action's `SECCOMP_RET_*` value (linux/seccomp.h).
fn verdict(action: Action, errno_ret: Option<u16>) -> Result<u32, ProfileError> {
    const EPERM: u16 = 1;
    let number = errno_ret.unwrap_or(EPERM);
    Ok(match action {
        Action::Allow => 0x7fff_0000,
        Action::Errno => errno(number),
        Action::KillThread => 0,
        Action::KillProcess => 0x8000_0000,
        Action::Trap => 0x0003_0000,
        Action::Trace => 0x7ff0_0000 | u32::from(number),
        Action::Log => 0x7ffc_0000,
        Action::Notify => return Err(ProfileError::Notify),
    })
}
