//! Reads the paths by which a Rust file refers to other items. Comments, literals and test modules do not count.

use std::collections::{BTreeMap, BTreeSet};

/// What a file declares and uses. Paths are relative to the module of the file.
#[derive(Default)]
pub struct References {
    /// Names of the modules that have their own files.
    pub modules: Vec<String>,
    /// Paths of private `use` declarations, with `as NAME` if they rename the item.
    pub imports: Vec<String>,
    /// Paths of all `use` declarations, also of re-exports, by the name that they give to the item.
    pub names: BTreeMap<String, String>,
    /// Paths in all other code. These include single names of types, of constants and of called functions.
    pub in_code: BTreeSet<String>,
    /// Paths of the types that have an inherent `impl` block in the file.
    pub implemented: Vec<String>,
}

impl References {
    pub fn read(text: &str) -> References {
        let mut references = References::default();
        references.add_module(&tokens(text), 0);
        references.implemented = implemented_types(text).map(String::from).collect();
        references
    }

    /// Adds the references in the body of a module. `depth` is the number of inline modules around these tokens.
    fn add_module(&mut self, tokens: &[&str], depth: usize) {
        let mut at = 0;
        while at < tokens.len() {
            let (before, rest) = tokens.split_at(at);
            at += match rest {
                ["mod", name, ";", ..] => {
                    self.modules.push(name.to_string());
                    3
                }
                ["mod", _, "{", ..] => {
                    let end = closing_brace(rest);
                    if !is_for_tests(before) {
                        self.add_module(&rest[3..end], depth + 1);
                    }
                    end
                }
                ["use", next, ..] if *next != "<" => {
                    let end = rest.iter().position(|token| *token == ";").unwrap_or(rest.len());
                    let is_reexport = matches!(before, [.., "pub" | ")"]);
                    self.add_declaration(&rest[1..end], is_reexport, depth);
                    end
                }
                // A visibility names a module, but does not depend on it.
                ["pub", "(", ..] => rest.iter().position(|token| *token == ")").unwrap_or(1),
                [first, ..] if is_name(first) => {
                    let segments = rest[1..]
                        .as_chunks::<2>()
                        .0
                        .iter()
                        .take_while(|pair| pair[0] == "::" && is_name(pair[1]));
                    let length = 1 + 2 * segments.count();
                    let is_member =
                        matches!(before, [.., "." | "::" | "fn"]) && !before.ends_with(&[".", "."]);
                    let is_item =
                        length > 1 || first.starts_with(char::is_uppercase) || rest.get(1) == Some(&"(");
                    if is_item && !is_member {
                        self.in_code.insert(relative_to_file(&rest[..length].concat(), depth));
                    }
                    length
                }
                _ => 1,
            };
        }
    }

    /// Adds the paths of a `use` declaration. `tree` has the tokens between `use` and the semicolon.
    fn add_declaration(&mut self, tree: &[&str], is_reexport: bool, depth: usize) {
        let tree: String = tree.iter().map(|token| if *token == "as" { " as " } else { token }).collect();
        let paths = paths_of(&tree);
        if depth > 0 {
            // The names of an inline module are not those of the file.
            self.in_code.extend(paths.iter().map(|path| relative_to_file(path, depth)));
            return;
        }
        self.names.extend(paths.iter().filter_map(|path| name_and_path(path)));
        if !is_reexport {
            self.imports.extend(paths);
        }
    }
}

/// Returns the name that a declared path gives to its item, and the path of that item: `c` and `a::b` for `a::b as c`.
fn name_and_path(declared: &str) -> Option<(String, String)> {
    let (path, alias) = declared.split_once(" as ").unzip();
    let path = path.unwrap_or(declared).trim_end_matches("::self");
    let name = alias.or(path.rsplit("::").next())?;
    // In `use glob::glob`, the first name is that of another crate. Following it would never end.
    let starts_with_name = path.split("::").next() == Some(name);
    (!starts_with_name).then(|| (name.into(), path.into()))
}

/// Returns whether the item after these tokens has the attribute `#[cfg(test)]`.
fn is_for_tests(before: &[&str]) -> bool {
    let mut attributes = before.rsplit(|token| [";", "{", "}"].contains(token));
    attributes.next().is_some_and(|attributes| attributes.concat().contains("#[cfg(test)]"))
}

/// Returns the position of the brace that closes the first opening one.
fn closing_brace(tokens: &[&str]) -> usize {
    let mut depth = 0;
    let position = tokens.iter().position(|token| {
        depth += i32::from(*token == "{") - i32::from(*token == "}");
        *token == "}" && depth == 0
    });
    position.expect("each brace is closed")
}

/// Removes the `super` segments that only leave the `depth` inline modules around a path.
fn relative_to_file(path: &str, depth: usize) -> String {
    (0..depth).fold(path, |path, _| path.strip_prefix("super::").unwrap_or(path)).to_string()
}

/// Returns the single paths of a `use` declaration: `a::b`, `a::c::d` and `a::c::e` for `a::{b, c::{d, e}}`.
fn paths_of(tree: &str) -> Vec<String> {
    let Some((prefix, list)) = tree.split_once('{') else { return vec![tree.into()] };
    let mut depth = 0;
    let branches = list.trim_end().strip_suffix('}').unwrap_or(list).split(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let branches = branches.map(str::trim).filter(|branch| !branch.is_empty());
    branches.flat_map(paths_of).map(|path| format!("{prefix}{path}")).collect()
}

/// Returns the paths of the types for which a file has an inherent `impl` block.
fn implemented_types(text: &str) -> impl Iterator<Item = &str> {
    let heads = text.lines().filter_map(|line| line.strip_prefix("impl")?.strip_suffix(" {"));
    heads.filter(|head| !head.contains(" for ")).filter_map(|head| {
        let name = if head.starts_with('<') { head.split_once("> ")?.1 } else { head.strip_prefix(' ')? };
        name.split('<').next()
    })
}

/// Splits code into words, `::` and single characters. It leaves out spaces, comments, strings and characters.
fn tokens(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        if let Some(after) =
            after_comment(rest).or_else(|| after_string(rest)).or_else(|| after_character(rest))
        {
            rest = after.trim_start();
            continue;
        }
        let length = match rest.find(|c| !is_in_word(c)) {
            Some(0) if rest.starts_with("::") => 2,
            Some(0) => first.len_utf8(),
            end => end.unwrap_or(rest.len()),
        };
        found.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    found
}

/// Returns the code after the comment at the start of `code`. `None` if it does not start with one.
fn after_comment(code: &str) -> Option<&str> {
    let end = match code.as_bytes() {
        [b'/', b'/', ..] => "\n",
        [b'/', b'*', ..] => "*/",
        _ => return None,
    };
    Some(code.split_once(end).map_or("", |(_, after)| after))
}

/// Returns the code after the plain or raw string at the start of `code`. `None` if it does not start with one.
fn after_string(code: &str) -> Option<&str> {
    if let Some(content) = code.strip_prefix('"') {
        let mut is_escaped = false;
        let end = content.bytes().position(|byte| {
            let is_end = byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            is_end
        })?;
        return Some(&content[end + 1..]);
    }
    let raw = code.strip_prefix('r').or_else(|| code.strip_prefix("br"))?;
    let (hashes, quoted) = raw.split_at(raw.find(|c| c != '#')?);
    let (_, after) = quoted.strip_prefix('"')?.split_once(&format!("\"{hashes}"))?;
    Some(after)
}

/// Returns the code after the character literal at the start of `code`. `None` for a lifetime and all other code.
fn after_character(code: &str) -> Option<&str> {
    let mut content = code.strip_prefix('\'')?.chars();
    if content.next()? == '\\' {
        content.next();
        return content.as_str().split_once('\'').map(|(_, after)| after);
    }
    content.as_str().strip_prefix('\'')
}

fn is_name(token: &str) -> bool {
    token.starts_with(is_in_word)
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}
