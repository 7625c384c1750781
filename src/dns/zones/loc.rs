//! Converts the data of LOC records (RFC 1876) between text and wire form.

use super::lex::{Position, SyntaxError, Token, syntax_error};

/// Value of the equator and of the prime meridian.
const ZERO_ANGLE: i64 = 1 << 31;
/// Thousandths of an arc second in a degree.
const DEGREE: i64 = 3_600_000;
/// Value of the altitude 0 m, in centimetres.
const ZERO_ALTITUDE: i64 = 10_000_000;
/// Maximum size and precision, in centimetres.
const SIZE_MAX: i64 = 9_000_000_000;

/// Parses `52 22 23.0 N 4 53 32.0 E -2m [size [horizontal precision [vertical precision]]]`.
pub fn read(mut tokens: &[Token], end: Position, wire: &mut Vec<u8>) -> Result<(), SyntaxError> {
    let latitude = read_angle(&mut tokens, end, 90, ["N", "S"])?;
    let longitude = read_angle(&mut tokens, end, 180, ["E", "W"])?;
    let expected = "an altitude from -100000m to 42849672.95m";
    let token = next(&mut tokens, end, expected)?;
    let Some(altitude) = centimetres(&token).and_then(|it| u32::try_from(it + ZERO_ALTITUDE).ok()) else {
        return token.not(expected);
    };
    // The defaults are 1 m, 10 km and 10 m.
    let mut sizes = [0x12, 0x16, 0x13];
    if let Some(more) = tokens.get(sizes.len()) {
        return more.not("nothing more in LOC");
    }
    for (size, token) in sizes.iter_mut().zip(tokens) {
        let Some(value) = centimetres(token).filter(|value| (0..=SIZE_MAX).contains(value)) else {
            return token.not("a size from 0m to 90000000m");
        };
        let exponent = value.checked_ilog10().unwrap_or(0);
        *size = ((value / 10_i64.pow(exponent)) as u8) << 4 | exponent as u8;
    }
    wire.push(0);
    wire.extend(sizes);
    wire.extend([latitude, longitude, altitude].into_iter().flat_map(u32::to_be_bytes));
    Ok(())
}

/// Returns the data as in a zone file. `None` if they are malformed or of an unknown version.
pub fn text(wire: &[u8]) -> Option<String> {
    let ([[0, sizes @ ..], latitude, longitude, altitude], []) = wire.as_chunks::<4>() else { return None };
    let number = |bytes: &[u8; 4]| i64::from(u32::from_be_bytes(*bytes));
    let angle = |bytes: &[u8; 4], [positive, negative]: [char; 2]| {
        let value = number(bytes) - ZERO_ANGLE;
        let (side, value) = (if value < 0 { negative } else { positive }, value.abs());
        let (degrees, minutes, seconds) = (value / DEGREE, value / 60_000 % 60, value / 1000 % 60);
        format!("{degrees} {minutes} {seconds}.{:03} {side}", value % 1000)
    };
    let metres = |value: i64| {
        format!("{}{}.{:02}m", if value < 0 { "-" } else { "" }, value.abs() / 100, value.abs() % 100)
    };
    let sizes = sizes.map(|size| metres(i64::from(size >> 4) * 10_i64.pow(u32::from(size & 15))));
    let (latitude, longitude) = (angle(latitude, ['N', 'S']), angle(longitude, ['E', 'W']));
    Some(format!("{latitude} {longitude} {} {}", metres(number(altitude) - ZERO_ALTITUDE), sizes.join(" ")))
}

/// Parses degrees, optional minutes and seconds, and the letter of the hemisphere.
fn read_angle(
    tokens: &mut &[Token],
    end: Position,
    degrees_max: i64,
    [positive, negative]: [&str; 2],
) -> Result<u32, SyntaxError> {
    let expected =
        format!("up to {degrees_max} degrees, minutes and seconds, and then {positive} or {negative}");
    // For each part: its decimal places, its maximum, and its unit.
    let mut parts = [(0, degrees_max, DEGREE), (0, 59, 60_000), (3, 59_999, 1)].into_iter();
    let mut angle = None;
    loop {
        let token = next(tokens, end, &expected)?;
        let word = token.as_str().unwrap_or_default();
        match angle {
            Some(angle) if word.eq_ignore_ascii_case(positive) => return Ok((ZERO_ANGLE + angle) as u32),
            Some(angle) if word.eq_ignore_ascii_case(negative) => return Ok((ZERO_ANGLE - angle) as u32),
            _ => {}
        }
        let part = parts.next().and_then(|(places, most, unit)| {
            decimal(word, places).filter(|value| *value <= most).map(|value| value * unit)
        });
        angle = part.map(|part| angle.unwrap_or(0) + part).filter(|angle| *angle <= degrees_max * DEGREE);
        if angle.is_none() {
            return token.not(&expected);
        }
    }
}

fn next<'a>(tokens: &mut &[Token<'a>], end: Position, expected: &str) -> Result<Token<'a>, SyntaxError> {
    match tokens.split_off_first() {
        Some(token) => Ok(*token),
        None => syntax_error(end, format!("LOC ends here; expected {expected}")),
    }
}

/// Parses metres, such as `-2.5m`.
fn centimetres(token: &Token) -> Option<i64> {
    let text = token.as_str()?;
    let text = text.strip_suffix(['m', 'M']).unwrap_or(text);
    match text.strip_prefix('-') {
        Some(text) => decimal(text, 2).map(|value| -value),
        None => decimal(text.strip_prefix('+').unwrap_or(text), 2),
    }
}

/// Parses a number without a sign and with at most `places` decimal places. Returns it in units of the last place.
fn decimal(text: &str, places: usize) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction:0<places$}");
    let is_valid = whole.len() + fraction.len() > 0 && fraction.len() <= places && digits.len() <= 15;
    (is_valid && digits.bytes().all(|byte| byte.is_ascii_digit())).then(|| digits.parse().ok())?
}
