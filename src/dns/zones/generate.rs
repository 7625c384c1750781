//! Parses the range and the templates of `$GENERATE`, with which BIND writes a series of records in one line:
//! `$GENERATE 1-20 host-${0,3,d} A 192.0.2.$`.

use std::{iter::StepBy, ops::RangeInclusive};

use super::lex::{SyntaxError, Token};

/// Maximum width to which a number is padded.
const WIDTH_MAX: usize = 255;

/// The values of the counter.
#[derive(Clone, Copy)]
pub struct Range {
    first: u32,
    pub last: u32,
    step: u32,
}

/// A text in which each `$` is replaced by the value of the counter.
pub struct Template(Vec<Piece>);

enum Piece {
    Byte(u8),
    Counter { offset: i32, width: usize, base: char },
}

impl Range {
    /// Parses `first-last` or `first-last/step`.
    pub fn read(token: &Token) -> Result<Range, SyntaxError> {
        let number = |text: &str| u32::try_from(text.parse::<i32>().ok()?).ok();
        let range = token.as_str().and_then(|text| {
            let (bounds, step) = text.split_once('/').unwrap_or((text, "1"));
            let (first, last) = bounds.split_once('-')?;
            Some(Range { first: number(first)?, last: number(last)?, step: number(step)? })
        });
        let range = range.filter(|range| range.first <= range.last && range.step > 0);
        range.map_or_else(|| token.not("an ascending range such as 1-20, or 1-20/2 with a step"), Ok)
    }

    pub fn count(self) -> usize {
        ((self.last - self.first) / self.step) as usize + 1
    }

    pub fn values(self) -> StepBy<RangeInclusive<u32>> {
        (self.first..=self.last).step_by(self.step as usize)
    }
}

impl Template {
    /// Parses a template. `$$` and `\$` are the character itself. Within quotes, `\"` is a quote.
    pub fn read(token: &Token) -> Result<Template, SyntaxError> {
        let (mut pieces, mut rest) = (Vec::new(), token.raw);
        loop {
            rest = match rest {
                [] => return Ok(Template(pieces)),
                [b'\\', b'"', rest @ ..] if token.quoted => {
                    pieces.push(Piece::Byte(b'"'));
                    rest
                }
                [b'\\', byte, rest @ ..] | [b'$', byte @ b'$', rest @ ..] => {
                    pieces.extend([Piece::Byte(b'\\'), Piece::Byte(*byte)]);
                    rest
                }
                [b'$', b'{', rest @ ..] => {
                    let end = rest.iter().position(|byte| *byte == b'}');
                    let Some((piece, end)) = end.and_then(|end| Some((read_format(&rest[..end])?, end)))
                    else {
                        return token.not(&format!(
                            "${{offset,width,base}} with a width up to {WIDTH_MAX} and the base d, o, x, X, n or N"
                        ));
                    };
                    pieces.push(piece);
                    &rest[end + 1..]
                }
                [b'$', rest @ ..] => {
                    pieces.push(Piece::Counter { offset: 0, width: 0, base: 'd' });
                    rest
                }
                [byte, rest @ ..] => {
                    pieces.push(Piece::Byte(*byte));
                    rest
                }
            };
        }
    }

    /// Returns about the size of the longest text for a range, without building it.
    pub fn bytes_max(&self, range: Range) -> usize {
        let bytes = |piece: &Piece| match *piece {
            Piece::Byte(_) => 1,
            Piece::Counter { offset, width, base } => {
                number_text(range.last, offset, 0, base).len().max(width)
            }
        };
        self.0.iter().map(bytes).sum()
    }

    /// Returns the text for one value of the counter.
    pub fn text(&self, counter: u32) -> Vec<u8> {
        let mut text = Vec::new();
        for piece in &self.0 {
            match *piece {
                Piece::Byte(byte) => text.push(byte),
                Piece::Counter { offset, width, base } => {
                    text.extend_from_slice(number_text(counter, offset, width, base).as_bytes());
                }
            }
        }
        text
    }
}

/// Parses `offset`, `offset,width` or `offset,width,base`.
fn read_format(bytes: &[u8]) -> Option<Piece> {
    let mut parts = std::str::from_utf8(bytes).ok()?.splitn(3, ',').map(str::trim);
    let offset = parts.next()?.parse().ok()?;
    let width = parts.next().unwrap_or("0").parse().ok().filter(|width| *width <= WIDTH_MAX)?;
    let base = parts.next().unwrap_or("d").parse().ok().filter(|base: &char| "doxXnN".contains(*base))?;
    Some(Piece::Counter { offset, width, base })
}

fn number_text(counter: u32, offset: i32, width: usize, base: char) -> String {
    let number = i64::from(counter) + i64::from(offset);
    // Only decimal numbers have a sign.
    let bits = number as u32;
    match base {
        'o' => format!("{bits:0width$o}"),
        'x' => format!("{bits:0width$x}"),
        'X' => format!("{bits:0width$X}"),
        'n' => nibbles(bits, width),
        'N' => nibbles(bits, width).to_ascii_uppercase(),
        _ => format!("{number:0width$}"),
    }
}

/// Returns the hexadecimal digits in reverse order as labels, as in `ip6.arpa`. The width includes the dots.
fn nibbles(number: u32, width: usize) -> String {
    let digits = format!("{number:x}");
    let length = width.max(2 * digits.len() - 1);
    let padded = digits.chars().rev().chain(std::iter::repeat('0'));
    padded.flat_map(|digit| [digit, '.']).take(length).collect()
}
