//! The list of what a restore leaves out.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

/// An object of the snapshot, or a part of it, that has no effect in lictor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Omission {
    pub object: String,
    pub reason: String,
    /// Whether it controls access, or may do so. An operator must then accept its loss.
    pub restricts_access: bool,
}

/// What depends on something that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Access,
    Other,
}

#[derive(Default)]
pub struct Omissions {
    /// For each kind of loss, the listed omissions and the number of further ones.
    lists: [(Vec<Omission>, u64); 2],
}

/// Maximum number of listed omissions that restrict access, and of other ones. Further ones are only counted.
const LISTED_MAX: usize = 1000;
/// Maximum number of characters of an object and of a reason. The rest is cut off.
const CHARS_MAX: usize = 300;

impl Omissions {
    pub fn add(&mut self, loss: Loss, object: &str, reason: impl Display) {
        let (listed, further) = &mut self.lists[loss as usize];
        if listed.len() == LISTED_MAX {
            *further += 1;
            return;
        }
        let (object, reason) = (one_line(object), one_line(&reason.to_string()));
        listed.push(Omission { object, reason, restricts_access: loss == Loss::Access });
    }

    /// Returns the value of a result, or adds its error.
    pub fn unless<T>(&mut self, loss: Loss, object: &str, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|reason| self.add(loss, object, reason)).ok()
    }

    /// Returns the omissions. Those that restrict access come first.
    pub fn into_list(self) -> Vec<Omission> {
        let with_rest = |(mut listed, further): (Vec<Omission>, u64)| {
            if let Some(last) = listed.last().filter(|_| further > 0) {
                let (object, reason) = (format!("{further} more"), format!("only {LISTED_MAX} are listed"));
                listed.push(Omission { object, reason, restricts_access: last.restricts_access });
            }
            listed
        };
        self.lists.into_iter().flat_map(with_rest).collect()
    }
}

impl Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.reason)
    }
}

/// Returns how an omission names an object, such as `the policy "web"`.
pub fn named(kind: &str, name: &str) -> String {
    format!("the {kind} {:?}", name.chars().take(CHARS_MAX / 2).collect::<String>())
}

fn one_line(text: &str) -> String {
    text.split_whitespace().flat_map(|word| " ".chars().chain(word.chars())).skip(1).take(CHARS_MAX).collect()
}
