//! Generates `docs/reference/limits.md` from the values and comments of the constants that `limits.txt` names.

use std::fs;

use super::page::{self, table};

#[test]
fn page_has_the_limits_of_the_code() {
    let (mut text, mut faults) = (String::new(), Vec::new());
    for section in page::sections("tests/cases/reference/limits.txt") {
        let mut rows = Vec::new();
        for row in &section.rows {
            let (file, name) = row[0].split_once(' ').expect("a file and a name");
            let source = fs::read_to_string(format!("src/{file}")).unwrap_or_default();
            match read_limit(&source, name) {
                Ok((value, comment)) => {
                    let meaning = [&[comment][..], &row[2..]].concat().join(" ");
                    rows.push([row[1].clone(), value, meaning]);
                }
                Err(fault) => faults.push(format!("src/{file}: {name} {fault}")),
            }
        }
        text += &format!("\n## {}\n{}", section.title, table(["Applies to", "Limit", "Meaning"], &rows));
    }
    page::check("limits", &text, &faults);
}

/// Returns the value and the comment of a constant, or of a field with its first value in this source.
fn read_limit(source: &str, name: &str) -> Result<(String, String), &'static str> {
    let lines: Vec<&str> = source.lines().map(str::trim).collect();
    let declares =
        |line: &&str| ["const", "pub"].iter().any(|word| line.contains(&format!("{word} {name}: ")));
    let at = lines.iter().position(declares).ok_or("does not exist")?;
    let mut comment: Vec<&str> =
        lines[..at].iter().rev().map_while(|line| line.strip_prefix("/// ")).collect();
    comment.reverse();
    let comment = Some(comment.join(" ")).filter(|text| !text.is_empty()).ok_or("has no comment")?;
    let expression = match lines[at].split_once(" = ") {
        Some((_, expression)) => Some(expression),
        None => lines.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")),
    };
    let value = expression.and_then(|text| display(name, text.trim_end_matches([';', ','])));
    Ok((value.ok_or("has a value that this test cannot compute")?, comment))
}

/// Returns the value of an expression in the largest unit that divides it.
fn display(name: &str, expression: &str) -> Option<String> {
    const SIZES: &[(u64, &str)] = &[(1 << 30, " GiB"), (1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")];
    const MILLIS: &[(u64, &str)] = &[(3_600_000, " h"), (60_000, " min"), (1000, " s"), (1, " ms")];
    if let Some(fields) = expression.strip_prefix("ClientLimits { all: ") {
        let (all, per_client) = fields.strip_suffix(" }")?.split_once(", per_client: ")?;
        return Some(format!("{}, and {} for one client", display(name, all)?, display(name, per_client)?));
    }
    let name = name.to_uppercase();
    let (number, units) = match expression.strip_suffix(')').and_then(|call| call.split_once('(')) {
        Some(("Duration::from_secs", secs)) => (evaluate(secs)? * 1000, MILLIS),
        Some(("Duration::from_millis", millis)) => (evaluate(millis)?, MILLIS),
        _ if name.contains("SECS") => (evaluate(expression)? * 1000, MILLIS),
        _ if name.contains("NANOS") => (evaluate(expression)? / 1_000_000, MILLIS),
        _ if name.contains("BYTES") => (evaluate(expression)?, SIZES),
        _ => (evaluate(expression)?, &[(1, "")][..]),
    };
    let (size, unit) = units.iter().find(|(size, _)| number.is_multiple_of(*size))?;
    let mut digits = (number / size).to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    Some(digits + unit)
}

/// Computes a number, a product or a shift.
fn evaluate(expression: &str) -> Option<u64> {
    match expression.split_once(" << ") {
        Some((number, shift)) => Some(evaluate(number)? << evaluate(shift)?),
        None => expression.split(" * ").map(|number| number.replace('_', "").parse::<u64>().ok()).product(),
    }
}

#[test]
fn values_have_human_units() {
    for (name, expression, expected) in [
        ("BYTES_MAX", "512 * 1024", Some("512 KiB")),
        ("body_bytes_max", "1400", Some("1,400 bytes")),
        ("KEYS_MAX", "1_000_000", Some("1,000,000")),
        ("KEYS_MAX", "1 << 7", Some("128")),
        ("TTL_MAX", "Duration::from_secs(24 * 60 * 60)", Some("24 h")),
        ("DELAY_MAX_NANOS", "90_000_000_000", Some("90 s")),
        ("WAITING_MAX", "ClientLimits { all: 4096, per_client: 32 }", Some("4,096, and 32 for one client")),
        ("KEYS_MAX", "OTHER + 1", None),
    ] {
        assert_eq!(display(name, expression).as_deref(), expected, "{expression}");
    }
}
