//! Writes a tree of keys as HCL. Unlike JSON, that keeps repeated blocks.

use lictor_catalog::syntax::{Kind, Member};

/// Returns the text of a file with these members. HCL has no null, so such values are left out.
pub fn render(members: &[Member]) -> String {
    render_members(members, "")
}

/// Returns a string with its quotes.
pub fn quote(text: &str) -> String {
    // The parser would keep the escapes inside a placeholder as they are.
    serde_json::Value::from(text).to_string().replace("${", "\\u0024{")
}

fn render_members(members: &[Member], indent: &str) -> String {
    let line = |Member { key, value }: &Member| {
        let is_word = key.starts_with(|first: char| first.is_ascii_alphabetic())
            && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && !["true", "false"].contains(&key.as_str());
        let key = if is_word { key.clone() } else { quote(key) };
        let separator = if matches!(value.kind, Kind::Object(_)) { " " } else { " = " };
        Some(format!("{indent}{key}{separator}{}\n", render_value(&value.kind, indent)?))
    };
    members.iter().filter_map(line).collect()
}

fn render_value(kind: &Kind, indent: &str) -> Option<String> {
    Some(match kind {
        Kind::Object(members) => format!("{{\n{}{indent}}}", render_members(members, &format!("{indent}  "))),
        Kind::List(items) => {
            let items = items.iter().filter_map(|item| render_value(&item.kind, indent));
            format!("[{}]", items.collect::<Vec<_>>().join(", "))
        }
        Kind::Text(text) => quote(text),
        Kind::Int(number) => number.to_string(),
        Kind::Large(number) => number.to_string(),
        Kind::Float(number) => format!("{number:?}"),
        Kind::Bool(flag) => flag.to_string(),
        Kind::Null => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::syntax::{Value, hcl};

    fn without_locations(value: Value) -> Value {
        let kind = match value.kind {
            Kind::List(values) => Kind::List(values.into_iter().map(without_locations).collect()),
            Kind::Object(members) => {
                let strip =
                    |member: Member| Member { key: member.key, value: without_locations(member.value) };
                Kind::Object(members.into_iter().map(strip).collect())
            }
            other => other,
        };
        Value { kind, location: Default::default() }
    }

    #[test]
    fn rendered_text_has_the_same_values() {
        let parse = |text: &str| hcl::parse_config(&"test".into(), text).unwrap();
        for text in [
            r#"service { name = "a" } service { name = "b", checks = [{ args = ["sh", "-c"] }, { ttl = "1s" }] }"#,
            r#"{"meta": {"a b": "\"\\\n\u0001é", "9": "${A:-\"x\"} ${", "true": ""}, "n": [-1, 0.5, 2.0, 1e300], "e": {}, "l": []}"#,
        ] {
            let tree = parse(text);
            let Kind::Object(members) = &tree.kind else { panic!("{text}") };
            let rendered = render(members);
            assert_eq!(without_locations(parse(&rendered)), without_locations(tree), "{rendered}");
        }
    }
}
