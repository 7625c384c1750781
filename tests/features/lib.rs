//! Gives the tests of all crates the same dependencies; its `Cargo.toml` says why. It also runs their tables of cases.

use std::{cell::RefCell, collections::BTreeSet, fmt::Debug};

/// The facts of one case: words, and numbers in the form `name=7`.
pub struct Case<'a> {
    words: Vec<&'a str>,
    /// The names that the test has asked for.
    asked: RefCell<BTreeSet<&'static str>>,
}

impl Case<'_> {
    pub fn has(&self, word: &'static str) -> bool {
        self.asked.borrow_mut().insert(word);
        self.words.contains(&word)
    }

    pub fn number(&self, name: &'static str) -> Option<u64> {
        self.asked.borrow_mut().insert(name);
        self.words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
    }
}

/// Runs a table whose lines have the form `title | facts | decision`. A fact that `decide` does not ask for is an error.
pub fn check_cases<T: Debug>(table: &str, decide: impl Fn(&Case) -> T) {
    for line in table.trim().lines() {
        let columns = Vec::from_iter(line.split('|').map(str::trim));
        let [title, facts, expected] = columns[..] else { panic!("expected three columns: {line}") };
        let case = Case { words: facts.split_whitespace().collect(), asked: RefCell::default() };
        assert_eq!(format!("{:?}", decide(&case)), expected, "{title}");
        for name in case.words.iter().filter_map(|word| word.split('=').next()) {
            assert!(case.asked.borrow().contains(name), "{title}: the fact {name} has no effect");
        }
    }
}
