//! Finds the known word that the user probably meant by a mistyped one.

/// Returns the candidate that needs the fewest edits to become `word`. See [`similar`].
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    similar(word, candidates).into_iter().next()
}

/// Returns the candidates that need few edits to become `word`, at most a third of its characters. Those with the fewest
/// edits come first. Case is ignored.
pub fn similar<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let word: Vec<char> = word.to_lowercase().chars().collect();
    let edits_max = (word.len() / 3).max(1).min(word.len().saturating_sub(1));
    let near = candidates.into_iter().filter_map(|candidate| {
        let letters: Vec<char> = candidate.to_lowercase().chars().collect();
        // At least this many edits are needed. Checking it first avoids the slow comparison of very long
        // words.
        let is_close = letters.len().abs_diff(word.len()) <= edits_max;
        let edits = is_close.then(|| edit_distance(&word, &letters))?;
        (edits <= edits_max).then_some((edits, candidate))
    });
    let mut near: Vec<(usize, &str)> = near.collect();
    near.sort_unstable();
    near.into_iter().map(|(_, candidate)| candidate).collect()
}

/// Returns the number of letters to insert, delete, replace or swap with their neighbour to turn `a` into `b`.
fn edit_distance(a: &[char], b: &[char]) -> usize {
    // rows[i][j] is the distance between the first i letters of `a` and the first j letters of `b`.
    let mut rows: Vec<Vec<usize>> = vec![(0..=b.len()).collect()];
    for i in 1..=a.len() {
        let mut row = vec![i];
        for j in 1..=b.len() {
            let replaced = rows[i - 1][j - 1] + usize::from(a[i - 1] != b[j - 1]);
            let mut edits = replaced.min(rows[i - 1][j] + 1).min(row[j - 1] + 1);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                edits = edits.min(rows[i - 2][j - 2] + 1);
            }
            row.push(edits);
        }
        rows.push(row);
    }
    rows[a.len()][b.len()]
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
