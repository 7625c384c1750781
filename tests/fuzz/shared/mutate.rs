//! The mutator that makes new inputs from valid ones.

use fastrand::Rng;
use serde_json::Value;

/// The material for mutations.
pub struct Mutator {
    /// Valid inputs. There is at least one.
    pub seeds: Vec<Vec<u8>>,
    /// Texts that have a meaning in the format.
    words: Vec<&'static str>,
}

/// Texts that are difficult in every format, separated by `|`.
const WORDS: &str = "\0|é|\u{feff}|\n|\r\n| |\"|\\|-1|65536|4294967296|18446744073709551616|1e999";
/// Small counts, lengths and pointers of DNS names, and type markers of MessagePack.
const BYTES: &[u8] = b"\0\x01\x02\x03\x0c\x29\x3f\x40_\x7f\x80\x90\xa0\xc0\xcf\xd3\xdb\xdd\xdf\xff";

impl Mutator {
    /// Creates a mutator. `words` are separated by `|`.
    pub fn new(seeds: Vec<Vec<u8>>, words: &'static str) -> Mutator {
        assert!(!seeds.is_empty(), "a target needs seeds");
        Mutator { seeds, words: WORDS.split('|').chain(words.split('|')).collect() }
    }

    pub fn any_seed(&self, random: &mut Rng) -> &[u8] {
        &self.seeds[random.usize(..self.seeds.len())]
    }

    /// Returns the input with a few changes. Often, JSON remains JSON.
    pub fn mutate(&self, input: &[u8], random: &mut Rng) -> Vec<u8> {
        let changes = [1, 1, 1, 2, 3, 5][random.usize(..6)];
        if random.bool()
            && let Ok(mut value @ (Value::Object(_) | Value::Array(_))) = serde_json::from_slice(input)
        {
            let other = serde_json::from_slice(self.any_seed(random)).unwrap_or_default();
            (0..changes).for_each(|_| self.replace_value(&mut value, &other, random));
            return value.to_string().into_bytes();
        }
        let mut bytes = input.to_vec();
        (0..changes).for_each(|_| self.change_bytes(&mut bytes, random));
        bytes
    }

    fn any_word(&self, random: &mut Rng) -> &str {
        self.words[random.usize(..self.words.len())]
    }

    fn change_bytes(&self, bytes: &mut Vec<u8>, random: &mut Rng) {
        let at = random.usize(..=bytes.len());
        let (some, other) = (random.usize(..30) * random.usize(..2), self.any_seed(random));
        let (removed, inserted) = match random.u8(..12) {
            0 | 1 => (1, vec![bytes.get(at).unwrap_or(&0) ^ (1 << random.u8(..8))]),
            2 | 3 => (1, vec![BYTES[random.usize(..BYTES.len())]]),
            4 => (random.usize(..2), vec![random.u8(..)]),
            5 => (1 + some, vec![]),
            6 => (bytes.len(), vec![]),
            7 => (some, self.any_word(random).into()),
            8 => (some, format!(" {} ", self.any_word(random)).into()),
            9 => {
                let lines: Vec<&[u8]> = other.split(|byte| *byte == b'\n').collect();
                (some, [b"\n", lines[random.usize(..lines.len())], b"\n"].concat())
            }
            10 => return bytes.extend(&other[random.usize(..=other.len())..]),
            _ => {
                let from = random.usize(..=other.len());
                (some, other[from..random.usize(from..=other.len())].to_vec())
            }
        };
        bytes.splice(at..bytes.len().min(at + removed), inserted);
    }

    /// Replaces a value at any depth with a word, a number, or a member of `other`.
    fn replace_value(&self, value: &mut Value, other: &Value, random: &mut Rng) {
        let inner: Vec<&mut Value> = match value {
            Value::Object(members) => members.values_mut().collect(),
            Value::Array(values) => values.iter_mut().collect(),
            _ => Vec::new(),
        };
        if let Some(inner) = random.choice(inner).filter(|_| random.u8(..5) > 0) {
            return self.replace_value(inner, other, random);
        }
        *value = match random.u8(..4) {
            0 => serde_json::from_str(self.any_word(random)).unwrap_or_default(),
            1 => self.any_word(random).into(),
            2 => random.i64(-3..70_000).into(),
            _ => {
                other.as_object().and_then(|other| random.choice(other.values())).cloned().unwrap_or_default()
            }
        };
    }
}
