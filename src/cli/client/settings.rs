//! Reads the token and other settings from flags, environment variables and files.

use std::fs;

use crate::output::print_error;
use lictor_config::parse_bool;
use lictor_io::{net::reason, plain_text::read_small_text};

/// Returns the access token. The order is: flag for a file, flag, environment variable for a file,
/// environment variable.
pub fn token(
    file_flag: Option<String>,
    token_flag: Option<String>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, String> {
    let read = |path: String| {
        let failed = |error| format!("Error loading token file {path} : open {path}: {}", reason(&error));
        let text = fs::File::open(&path).and_then(|mut file| read_small_text(&mut file));
        let token = text.map_err(failed)?.trim().to_string();
        if token.is_empty() {
            print_error(format_args!(
                "Warning: the token file {path} is empty, so this command has no token; expected one line with the SecretID of a token."
            ));
        }
        Ok(token)
    };
    match (file_flag, token_flag) {
        (Some(path), _) => read(path).map(Some),
        (None, Some(token)) => Ok(Some(token)),
        (None, None) => match variable("CONSUL_HTTP_TOKEN_FILE") {
            Some(path) => read(path).map(Some),
            None => Ok(variable("CONSUL_HTTP_TOKEN")),
        },
    }
}

/// Reads a boolean environment variable. An invalid value causes a warning and counts as unset.
pub fn boolean(name: &str, variable: impl Fn(&str) -> Option<String>) -> Option<bool> {
    let value = variable(name)?;
    let parsed = parse_bool(name, &value).ok();
    if parsed.is_none() {
        print_error(format!(
            "[WARN] client: could not parse {name}: found {value:?}; expected true or false"
        ));
    }
    parsed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_variables_and_files_override_tokens() {
        let temporary = tempfile::tempdir().unwrap();
        let file = temporary.path().join("token");
        fs::write(&file, "from file\n").unwrap();
        let path = file.display().to_string();
        let found = |flags: &[(&str, &str)], variables: &[(&str, &str)]| {
            let find = |pairs: &[(&str, &str)], name: &str| {
                pairs.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string())
            };
            token(find(flags, "token-file"), find(flags, "token"), |name| find(variables, name))
        };
        let (value, in_file) = (("CONSUL_HTTP_TOKEN", "v"), ("CONSUL_HTTP_TOKEN_FILE", path.as_str()));
        assert_eq!(found(&[], &[]).unwrap(), None);
        assert_eq!(found(&[], &[value]).unwrap().unwrap(), "v");
        assert_eq!(found(&[], &[value, in_file]).unwrap().unwrap(), "from file");
        assert_eq!(found(&[("token", "f")], &[value, in_file]).unwrap().unwrap(), "f");
        assert_eq!(found(&[("token", "f"), ("token-file", &path)], &[]).unwrap().unwrap(), "from file");
        let expected = "Error loading token file /nope : open /nope: no such file or directory";
        assert_eq!(found(&[("token-file", "/nope")], &[]).unwrap_err(), expected);
    }
}
