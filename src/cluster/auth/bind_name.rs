//! Fills in the variables of names in binding rules, such as `web-${value.user}`.

/// Replaces each `${NAME}` by its value. `$${` produces the text `${`.
///
/// # Errors
/// Returns line and column of the first variable without a value.
pub fn fill_bind_name(text: &str, value: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let mut filled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        let (before, start) = rest.split_at(at);
        if let Some(before) = before.strip_suffix('$') {
            filled += before;
            filled += "${";
            rest = &start[2..];
            continue;
        }
        filled += before;
        let column = |from: &str| text[..text.len() - from.len()].chars().count() + 1;
        let variable = &start[2..];
        let (name, after) = variable
            .split_once('}')
            .ok_or_else(|| format!("1:{}: expected '}}' after the variable", column(variable)))?;
        let name = name.trim();
        filled += &value(name)
            .ok_or_else(|| format!("1:{}: unknown variable accessed: {name}", column(variable)))?;
        rest = after;
    }
    Ok(filled + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced() {
        let value = |name: &str| (name == "value.user").then(|| "bob".to_string());
        for (text, expected) in [
            ("web", Ok("web")),
            ("svc-${value.user}-${ value.user }", Ok("svc-bob-bob")),
            ("$${value.user}$", Ok("${value.user}$")),
            ("${nope}", Err("1:3: unknown variable accessed: nope")),
            ("é${value.user", Err("1:4: expected '}' after the variable")),
        ] {
            assert_eq!(fill_bind_name(text, value), expected.map(Into::into).map_err(Into::into), "{text}");
        }
    }
}
