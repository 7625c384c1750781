//! Finds the known word that the user probably meant by a mistyped one.

/// Returns the candidate that needs the fewest edits to become `word`. See [`similar`].
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    similar(word, candidates).into_iter().next()
}

/// Returns the candidates that need few edits to become `word`, at most a third of its characters. Those with the fewest
/// edits come first. Case is ignored.
pub fn similar<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let word = word.to_lowercase();
    let length = word.chars().count();
    let edits_max = (length / 3).max(1).min(length.saturating_sub(1));
    let near = candidates.into_iter().filter_map(|candidate| {
        let letters = candidate.to_lowercase();
        // At least this many edits are needed. Checking it first avoids the slow comparison of very long
        // words.
        let is_close = letters.chars().count().abs_diff(length) <= edits_max;
        let edits = is_close.then(|| strsim::osa_distance(&word, &letters))?;
        (edits <= edits_max).then_some((edits, candidate))
    });
    let mut near: Vec<(usize, &str)> = near.collect();
    near.sort_unstable();
    near.into_iter().map(|(_, candidate)| candidate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_word_is_suggested_for_typing_errors() {
        let known = ["members", "monitor", "log_level", "enable_tag_override", "tags", "port", "kv", "n"];
        for (word, expected) in [
            ("memebrs", Some("members")),
            ("member", Some("members")),
            ("LogLevel", Some("log_level")),
            ("EnableTagOverride", Some("enable_tag_override")),
            ("tag", Some("tags")),
            ("prot", Some("port")),
            ("vk", Some("kv")),
            ("x", None),
            ("", None),
            ("zork", None),
            ("leadership", None),
        ] {
            assert_eq!(nearest(word, known), expected, "{word}");
        }
        assert_eq!(nearest(&"a".repeat(1_000_000), known), None);
    }
}
