//! Advises `-service` if a user has passed the name of a service as an argument, as in `lictor status web`.

use clap::Command;
use uuid::Uuid;

use lictor_config as config;

/// Returns advice to append to the error for a surplus argument. The advice has the whole corrected command, unless a word
/// needs quotes or may contain a token. `names` select `command` in `root`, and `words` follow them.
pub fn find(root: &Command, command: &Command, names: &[String], words: &[String]) -> Option<String> {
    if words.iter().any(|word| word.starts_with('-') && word.trim_start_matches('-').starts_with("service")) {
        return None;
    }
    (0..words.len()).filter(|at| may_be_service(command, words, *at)).find_map(|at| {
        let service = &words[at];
        let mut corrected = words.to_vec();
        corrected[at] = format!("-service={service}");
        config::parse(root.clone(), names, &corrected).ok()?;
        let advice = if corrected.iter().all(|word| needs_no_quotes(word) && !word.contains("-token")) {
            format!("run `lictor {} {}`", names.join(" "), corrected.join(" "))
        } else {
            format!("write {}", corrected[at])
        };
        Some(format!("; if {service} is a service, {advice}"))
    })
}

fn may_be_service(command: &Command, words: &[String], at: usize) -> bool {
    let word = &words[at];
    let find_flag = |name: &str| command.get_arguments().find(|flag| flag.get_long() == Some(name));
    // After the value of a flag, the word may be the rest of that value, as in `-reason disk full` or `-token= SECRET`.
    let follows_no_value =
        at == 0 || words[at - 1].strip_prefix('-').and_then(find_flag).is_some_and(config::is_switch);
    let is_name = word.starts_with(char::is_alphanumeric) && needs_no_quotes(word) && !word.contains('.');
    let has_other_meaning =
        find_flag(word).is_some() || config::parse_bool("", word).is_ok() || Uuid::try_parse(word).is_ok();
    follows_no_value && is_name && !has_other_meaning
}

fn needs_no_quotes(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_=.:/".contains(c))
}
