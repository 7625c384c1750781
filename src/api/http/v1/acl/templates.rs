//! `/v1/acl/templated-policies`: describes the templates that tokens, roles and binding rules can use.

use crate::http::{
    request::Call,
    response::{HttpError, Json, Outcome, Reply},
};
use lictor_catalog::PolicyTemplate;

/// JSON Schema of the variables of the templates that need a name.
const NAME_SCHEMA: &str = r#"{"type":"object","required":["name"],"properties":{"name":{"type":"string","pattern":"^[a-z0-9_-]+$"}}}"#;

pub async fn list(_: Call) -> Outcome {
    Ok(Reply::json(|json| {
        json.object(|json| {
            for template in PolicyTemplate::ALL {
                encode(json.key(template.as_str()), template);
            }
        });
    }))
}

pub async fn read(call: Call) -> Outcome {
    let template = PolicyTemplate::parse(&call.rest).map_err(|error| HttpError::bad(error.to_string()))?;
    Ok(Reply::json(|json| encode(json, template)))
}

fn encode(json: &mut Json, template: PolicyTemplate) {
    json.object(|json| {
        json.key("TemplateName").text(template.as_str());
        json.key("Schema").text(if template.has_variable() { NAME_SCHEMA } else { "" });
        json.key("Template").text(&template.rules("{{.Name}}"));
    });
}
