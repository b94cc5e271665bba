//! Restricts the devices that a container may create and open, with allow and deny files on v1 and
//! a BPF program on v2.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

use oci_spec::runtime::{LinuxDeviceCgroup, LinuxDeviceType, LinuxResources};

use super::{Hierarchy, attach_program};
use crate::error::RuntimeError;

pub(super) fn restrict(
    hierarchy: &Hierarchy,
    path: &Path,
    limits: Option<&LinuxResources>,
) -> Result<(), RuntimeError> {
    let Some(rules) = limits.and_then(|limits| limits.devices().as_ref()) else { return Ok(()) };
    if !hierarchy.controls_devices {
        return Ok(());
    }
    if hierarchy.v2 {
        return attach_program(path, &program(rules));
    }

    // Each rule needs its own write, in order. Consecutive rules of one kind share an open file.
    for rules in rules.chunk_by(|a, b| a.allow() == b.allow()) {
        let name = if rules[0].allow() { "devices.allow" } else { "devices.deny" };
        let path = path.join(name);
        let mut file =
            OpenOptions::new().write(true).open(&path).map_err(RuntimeError::io("open", &path))?;
        for rule in rules {
            file.write_all(line(rule).as_bytes()).map_err(RuntimeError::io("write", &path))?;
        }
    }
    Ok(())
}

/// Formats a rule in v1 syntax, such as `c 1:3 rwm`.
fn line(rule: &LinuxDeviceCgroup) -> String {
    let number = |number: Option<i64>| match number {
        Some(number) if number >= 0 => number.to_string(),
        _ => "*".to_owned(),
    };
    let kind = match rule.typ() {
        Some(LinuxDeviceType::B) => "b",
        Some(LinuxDeviceType::C | LinuxDeviceType::U) => "c",
        Some(LinuxDeviceType::A | LinuxDeviceType::P) | None => "a",
    };
    let access = rule.access().as_deref().unwrap_or("rwm");
    format!("{kind} {}:{} {access}", number(rule.major()), number(rule.minor()))
}

/// Compiles the rules to eBPF. The last matching rule wins, so they are emitted in reverse. The
/// context is `struct bpf_cgroup_dev_ctx`: access << 16 | type, major, minor.
fn program(rules: &[LinuxDeviceCgroup]) -> Vec<u64> {
    const TYPE: u8 = 2;
    const ACCESS: u8 = 3;
    const MAJOR: u8 = 4;
    const MINOR: u8 = 5;
    let load = |register: u8, offset: u16| instruction(0x61, register, 1, offset, 0);
    let mut code = vec![
        load(TYPE, 0),
        instruction(0xbf, ACCESS, TYPE, 0, 0), // r3 = r2
        instruction(0x57, TYPE, 0, 0, 0xffff), // r2 &= 0xffff
        instruction(0x77, ACCESS, 0, 0, 16),   // r3 >>= 16
        load(MAJOR, 4),
        load(MINOR, 8),
    ];

    let mut decided = false;
    for rule in rules.iter().rev() {
        // The verifier rejects unreachable instructions.
        if decided {
            break;
        }

        // Each check is a register and the value that it must have.
        let mut checks: Vec<(u8, i32)> = Vec::new();
        match rule.typ() {
            Some(LinuxDeviceType::B) => checks.push((TYPE, 1)),
            Some(LinuxDeviceType::C | LinuxDeviceType::U) => checks.push((TYPE, 2)),
            Some(LinuxDeviceType::A | LinuxDeviceType::P) | None => {}
        }
        checks.extend(rule.major().filter(|n| *n >= 0).map(|number| (MAJOR, number as i32)));
        checks.extend(rule.minor().filter(|n| *n >= 0).map(|number| (MINOR, number as i32)));

        let access = rule.access().as_deref().unwrap_or("rwm");
        let bits = [('m', 1), ('r', 2), ('w', 4)];
        let allowed: i32 =
            bits.iter().filter(|(c, _)| access.contains(*c)).map(|(_, bit)| bit).sum();
        let some_access = (allowed != 7).then_some(allowed);
        decided = checks.is_empty() && some_access.is_none();

        // The rule's length in instructions, including two for the verdict.
        let length = checks.len() + if some_access.is_some() { 3 } else { 0 } + 2;
        let mut to_next_rule = length as u16;
        for (register, value) in checks {
            to_next_rule -= 1;
            code.push(instruction(0x55, register, 0, to_next_rule, value)); // if r != value, jump
        }
        if let Some(allowed) = some_access {
            // The rule does not match if access beyond `allowed` is requested.
            code.push(instruction(0xbf, 0, ACCESS, 0, 0)); // r0 = r3
            code.push(instruction(0x57, 0, 0, 0, !allowed & 7)); // r0 &= !allowed
            code.push(instruction(0x55, 0, 0, 2, 0)); // if r0 != 0, next rule
        }

        code.push(instruction(0xb7, 0, 0, 0, rule.allow().into())); // r0 = verdict
        code.push(instruction(0x95, 0, 0, 0, 0)); // exit
    }

    // Deny access that no rule matches.
    if !decided {
        code.push(instruction(0xb7, 0, 0, 0, 0));
        code.push(instruction(0x95, 0, 0, 0, 0));
    }
    code
}

/// Encodes an eBPF instruction from its opcode, destination and source registers, offset and
/// immediate.
fn instruction(code: u8, to: u8, from: u8, offset: u16, number: i32) -> u64 {
    u64::from(code)
        | u64::from(from << 4 | to) << 8
        | u64::from(offset) << 16
        | u64::from(number as u32) << 32
}
