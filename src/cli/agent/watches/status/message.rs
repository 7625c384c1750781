//! Formats the messages of a status watch as JSON that the incoming webhooks of Slack and Mattermost accept.
//!
//! Users choose the names in a message, so these must not become mentions or markup. The two chats share no way of escaping.
//! Therefore the names are in a code block, and the characters that stay special there are replaced with similar ones.

use serde_json::{Value, json};

use super::{
    findings::{Group, Subject},
    tracker::Changes,
};

/// Maximum size of the lines in `text`. Further lines are only counted, because Discord refuses over 2,000 characters.
const LINES_BYTES_MAX: usize = 1800;
/// Maximum size of one line in `text`. The rest is left out.
const LINE_BYTES_MAX: usize = 1000;

pub fn of_changes(datacenter: &str, node: &str, changes: &Changes) -> String {
    let Changes { failing, resolved, .. } = changes;
    let mut lines = Vec::from_iter(failing.iter().map(|(_, text)| format!("FAILING   {text}")));
    lines.extend(resolved.iter().map(|(_, text)| format!("RESOLVED  {text}")));
    body(datacenter, node, &title(changes), &lines, changes).to_string()
}

/// Returns the smallest message about these changes, for a receiver that has refused the whole one.
pub fn only_title(changes: &Changes) -> String {
    json!({"text": format!("lictor: {}", title(changes))}).to_string()
}

fn title(Changes { failing, resolved, open }: &Changes) -> String {
    format!("{} new, {} resolved, {open} failing now", failing.len(), resolved.len())
}

pub fn test(datacenter: &str, node: &str) -> String {
    let mut body = body(datacenter, node, "this is a test", &[], &Changes::default());
    body["Test"] = true.into();
    body.to_string()
}

fn body(datacenter: &str, node: &str, title: &str, lines: &[String], changes: &Changes) -> Value {
    let mut block = plain_line(&format!("Datacenter {datacenter}, sent by {node}"));
    for (shown, line) in lines.iter().map(|line| plain_line(line)).enumerate() {
        if block.len() + line.len() > LINES_BYTES_MAX {
            block += &format!("... and {} more; run 'lictor status'\n", lines.len() - shown);
            break;
        }
        block += &line;
    }
    json!({
        "text": format!("lictor: {title}\n```\n{block}```"),
        // Slack would otherwise fetch the URLs in the text.
        "unfurl_links": false,
        "unfurl_media": false,
        "Datacenter": datacenter,
        "Sender": node,
        "Failing": Vec::from_iter(changes.failing.iter().map(item)),
        "Resolved": Vec::from_iter(changes.resolved.iter().map(item)),
        "Open": changes.open,
        "Test": false,
    })
}

fn item((subject, text): &(Subject, String)) -> Value {
    let kind = match subject.group {
        Group::Datacenter => "datacenter",
        Group::Down => "down",
        Group::Node => "node",
        Group::Problem(_) => "problem",
        Group::Degraded => "degraded",
    };
    json!({"Kind": kind, "Code": subject.code, "Service": subject.service, "Node": subject.node, "Description": text})
}

/// Returns one short line that cannot end the code block, mention a user or disguise a link.
fn plain_line(text: &str) -> String {
    let replace = |character: char| match character {
        '`' => '\'',
        '<' => '‹',
        '>' => '›',
        '&' => '＆',
        '@' => '＠',
        other if other.is_control() || other.is_whitespace() => ' ',
        other => other,
    };
    let mut line = String::from_iter(text.chars().map(replace));
    if line.len() > LINE_BYTES_MAX {
        line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
        line.push('…');
    }
    line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str, count: usize) -> Value {
        let failing = vec![(Subject::new(Group::Down), text.to_string()); count];
        serde_json::from_str(&of_changes(
            "dc1",
            "oak",
            &Changes { failing, resolved: Vec::new(), open: count },
        ))
        .unwrap()
    }

    #[test]
    fn text_of_users_stays_in_the_code_block_and_mentions_no_user() {
        let text = "a\n```\n<!channel> @all &lt;";
        let message = message(text, 1);
        assert_eq!(
            message["text"],
            "lictor: 1 new, 0 resolved, 1 failing now\n```\nDatacenter dc1, sent by oak\nFAILING   a ''' ‹!channel› ＠all ＆lt;\n```"
        );
        assert_eq!(message["Failing"][0]["Description"], text);
    }

    #[test]
    fn long_message_fits_into_one_post() {
        for length in 0..300 {
            let text = message(&"a".repeat(length), 200)["text"].as_str().unwrap().to_string();
            assert!(text.len() <= 2000, "{text}");
        }
        let message = message(&"@".repeat(5000), 50);
        let text = message["text"].as_str().unwrap();
        assert!(
            text.len() < 2000 && text.ends_with("…\n... and 49 more; run 'lictor status'\n```"),
            "{text}"
        );
        assert_eq!(message["Failing"].as_array().unwrap().len(), 50);
    }
}
