//! Turns `provider=aws tag_key=role tag_value=lictor` in `retry_join` into a call of that cloud's command-line program.
//!
//! No shell is involved, and values are quoted for the filter language of the program. Errors never contain a value,
//! because it may be a secret.

use std::{collections::BTreeMap, fmt};

use lictor_catalog::Secret;

/// A program that prints the addresses of hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provider {
    name: String,
    /// The program and its arguments.
    pub words: Vec<String>,
    /// Further variables for its environment. Credentials are passed there, because all users can read arguments.
    pub environment: Vec<(&'static str, Secret)>,
    /// The keys that cannot be passed to the program.
    pub ignored: Vec<&'static str>,
}

/// The keys of an entry, and the command that is built from them.
#[derive(Default)]
struct Builder {
    /// The keys that were not read yet.
    keys: BTreeMap<String, String>,
    /// The keys that the provider has.
    known: Vec<&'static str>,
    provider: Provider,
}

const OTHER_PROVIDER: &str = "expected the provider aws, azure, gce or k8s; for others, use \"exec=COMMAND\" with a command that prints the addresses";
const MALFORMED: &str =
    "expected pairs such as provider=aws tag_key=role, with double quotes around a value that has spaces";

impl Provider {
    /// Parses pairs of `key=value`.
    ///
    /// # Errors
    /// If the provider or a key is unknown, or a required key is missing.
    pub fn parse(text: &str) -> Result<Provider, String> {
        let mut builder = Builder { keys: parse_pairs(text).ok_or(MALFORMED)?, ..Builder::default() };
        let name = builder.keys.remove("provider").unwrap_or_default();
        let built = match name.as_str() {
            "aws" => builder.aws(),
            "azure" => builder.azure(),
            "gce" => builder.gce(),
            "k8s" => builder.k8s(),
            _ => return Err(OTHER_PROVIDER.into()),
        };
        built.map_err(|error| format!("provider={name}: {error}"))?;
        if let Some(key) = builder.keys.keys().next() {
            return Err(format!("provider={name}: unknown key {key}; expected {}", builder.known.join(", ")));
        }
        Ok(Provider { name, ..builder.provider })
    }
}

/// Writes only the name of the provider, because other values may be secret.
impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "provider={}", self.name)
    }
}

impl Builder {
    fn aws(&mut self) -> Result<(), String> {
        let (key, value) = self.pair("tag_key", "tag_value")?.ok_or("expected tag_key and tag_value")?;
        let field = match self.take("addr_type").as_deref() {
            None | Some("private_v4") => "PrivateIpAddress",
            Some("public_v4") => "PublicIpAddress",
            Some("public_v6") => "NetworkInterfaces[].Ipv6Addresses[].Ipv6Address",
            Some(_) => return Err("expected private_v4, public_v4 or public_v6 as addr_type".into()),
        };
        if self.take("service").is_some_and(|service| service != "ec2") {
            return Err("expected ec2 as service; for others, use \"exec=COMMAND\"".into());
        }
        let tag = format!("Name={},Values={}", aws_text(&format!("tag:{key}")), aws_text(&value));
        self.add(&["aws", "ec2", "describe-instances"]);
        self.add(&["--filters", &tag, "Name=instance-state-name,Values=running"]);
        self.add(&["--query", &format!("Reservations[].Instances[].{field}"), "--output", "text"]);
        self.option("region", "--region")?;
        self.option("endpoint", "--endpoint-url")?;
        self.variable("access_key_id", "AWS_ACCESS_KEY_ID");
        self.variable("secret_access_key", "AWS_SECRET_ACCESS_KEY");
        self.variable("session_token", "AWS_SESSION_TOKEN");
        Ok(())
    }

    fn azure(&mut self) -> Result<(), String> {
        // Versions of the program differ in the spelling.
        const ADDRESS: &str = "ipConfigurations[].not_null(privateIPAddress, privateIpAddress)";
        let has = |key| self.keys.contains_key(key);
        let (has_group, has_set) = (has("resource_group"), has("vm_scale_set"));
        let (command, query) = match (self.pair("tag_name", "tag_value")?, has_group, has_set) {
            (Some((name, value)), _, false) => {
                let (name, value) = (json_text(&name), json_text(&value));
                (&["network", "nic", "list"][..], format!("[?tags.{name}==`{value}`].{ADDRESS}"))
            }
            (None, true, true) => (&["vmss", "nic", "list"][..], format!("[].{ADDRESS}")),
            (None, true, false) => {
                (&["vm", "list-ip-addresses"][..], "[].virtualMachine.network.privateIpAddresses[0]".into())
            }
            _ => {
                return Err(
                    "expected either tag_name and tag_value, or resource_group and vm_scale_set".into()
                );
            }
        };
        self.add(&["az"]);
        self.add(command);
        self.option("resource_group", "--resource-group")?;
        self.option("vm_scale_set", "--vmss-name")?;
        self.option("subscription_id", "--subscription")?;
        self.add(&["--query", &query, "--output", "tsv"]);
        for key in ["tenant_id", "client_id", "secret_access_key", "environment"] {
            if self.take(key).is_some() {
                self.provider.ignored.push(key);
            }
        }
        Ok(())
    }

    fn gce(&mut self) -> Result<(), String> {
        let tag = self.take("tag_value").map(|tag| format!("tags.items={}", gcloud_text(&tag)));
        let label = self.pair("label_key", "label_value")?;
        let label = label.map(|(key, value)| format!("labels.{}={}", gcloud_text(&key), gcloud_text(&value)));
        if tag.is_none() && label.is_none() {
            return Err("expected tag_value, or label_key and label_value".into());
        }
        let zone = self.take("zone_pattern").map(|pattern| format!("zone~{}", gcloud_text(&pattern)));
        let terms: Vec<String> = [tag, label, zone].into_iter().flatten().collect();
        self.add(&["gcloud", "compute", "instances", "list", &format!("--filter={}", terms.join(" AND "))]);
        self.add(&["--format=value(networkInterfaces[0].networkIP)"]);
        self.option("project_name", "--project")?;
        self.variable("credentials_file", "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE");
        Ok(())
    }

    fn k8s(&mut self) -> Result<(), String> {
        let field = match self.take("host_network").map(|text| text.to_ascii_lowercase()).as_deref() {
            None | Some("false" | "0") => "podIP",
            Some("true" | "1") => "hostIP",
            Some(_) => return Err("expected true or false as host_network".into()),
        };
        self.add(&["kubectl", "get", "pods"]);
        self.option("label_selector", "--selector")?;
        self.option("namespace", "--namespace")?;
        self.option("kubeconfig", "--kubeconfig")?;
        let more = self.take("field_selector").map(|more| format!(",{more}")).unwrap_or_default();
        self.add(&["--field-selector", &format!("status.phase=Running{more}")]);
        self.add(&["--output", &format!("jsonpath={{.items[*].status.{field}}}")]);
        Ok(())
    }

    fn take(&mut self, key: &'static str) -> Option<String> {
        self.known.push(key);
        self.keys.remove(key)
    }

    /// Returns the values of two keys that need each other.
    fn pair(
        &mut self,
        first: &'static str,
        second: &'static str,
    ) -> Result<Option<(String, String)>, String> {
        match (self.take(first), self.take(second)) {
            (Some(_), None) | (None, Some(_)) => Err(format!("expected both {first} and {second}")),
            (first, second) => Ok(first.zip(second)),
        }
    }

    fn add(&mut self, words: &[&str]) {
        self.provider.words.extend(words.iter().map(|word| word.to_string()));
    }

    /// Passes the value of a key after a flag. The programs would take `-x` for another flag, and `@x` for a file.
    fn option(&mut self, key: &'static str, flag: &str) -> Result<(), String> {
        match self.take(key) {
            Some(value) if value.starts_with(['-', '@']) => {
                return Err(format!("{key} must not begin with - or @"));
            }
            Some(value) => self.add(&[flag, &value]),
            None => {}
        }
        Ok(())
    }

    fn variable(&mut self, key: &'static str, name: &'static str) {
        let value = self.take(key);
        self.provider.environment.extend(value.map(|value| (name, Secret(value.into()))));
    }
}

/// Parses `a=b c="d \"e\""`. Keys with empty values are left out, because generated files have them. Returns `None` if
/// the text is malformed or repeats a key.
fn parse_pairs(text: &str) -> Option<BTreeMap<String, String>> {
    let (mut pairs, mut rest) = (BTreeMap::new(), text.trim_start());
    while !rest.is_empty() {
        let (key, after_key) = rest.split_once('=')?;
        let (value, after_value) = if after_key.starts_with('"') {
            let mut values = serde_json::Deserializer::from_str(after_key).into_iter::<String>();
            (values.next()?.ok()?, &after_key[values.byte_offset()..])
        } else {
            let (value, after_value) = after_key.split_once(char::is_whitespace).unwrap_or((after_key, ""));
            (value.to_string(), after_value)
        };
        let is_key = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        if !is_key || !value.is_empty() && pairs.insert(key.to_string(), value).is_some() {
            return None;
        }
        rest = after_value.trim_start();
    }
    Some(pairs)
}

/// Returns a value in the shorthand syntax of `aws`.
fn aws_text(text: &str) -> String {
    let is_plain = text.trim() == text && !text.contains([',', '=', '\'', '"', '\\', '[', ']', '{', '}']);
    if is_plain { text.into() } else { format!("'{}'", text.replace('\\', r"\\").replace('\'', r"\'")) }
}

/// Returns an operand for a filter of `gcloud`.
fn gcloud_text(text: &str) -> String {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    if is_plain { text.into() } else { format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")) }
}

/// Returns a JSON string for a query of `az`, in which a backtick would end it.
fn json_text(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace('`', r"\u0060")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_become_commands_whose_values_stay_text() {
        for (text, expected) in [
            (
                "provider=aws tag_key=role tag_value=lictor region=eu-west-1 addr_type=",
                "aws|ec2|describe-instances|--filters|Name=tag:role,Values=lictor|Name=instance-state-name,Values=running|--query|Reservations[].Instances[].PrivateIpAddress|--output|text|--region|eu-west-1",
            ),
            (r#"tag_key="a b" provider=aws tag_value="x,y='z'""#, r"|Name=tag:a b,Values='x,y=\'z\''|"),
            ("provider=aws tag_key=a tag_value=b addr_type=public_v4", ".PublicIpAddress|"),
            (
                "provider=gce tag_value=lictor project_name=p",
                "gcloud|compute|instances|list|--filter=tags.items=lictor|--format=value(networkInterfaces[0].networkIP)|--project|p",
            ),
            (
                r#"provider=gce tag_value="a\" OR b" zone_pattern=us-.*"#,
                r#"|--filter=tags.items="a\" OR b" AND zone~"us-.*"|"#,
            ),
            (
                "provider=azure tag_name=a.b tag_value=c`d",
                r#"az|network|nic|list|--query|[?tags."a.b"==`"c\u0060d"`]."#,
            ),
            (
                "provider=azure resource_group=g vm_scale_set=s subscription_id=1",
                "az|vmss|nic|list|--resource-group|g|--vmss-name|s|--subscription|1|--query|",
            ),
            ("provider=azure resource_group=g", "az|vm|list-ip-addresses|--resource-group|g|"),
            (
                r#"provider=k8s label_selector="app=lictor,tier in (a, b)" namespace=n host_network=true"#,
                "kubectl|get|pods|--selector|app=lictor,tier in (a, b)|--namespace|n|--field-selector|status.phase=Running|--output|jsonpath={.items[*].status.hostIP}",
            ),
        ] {
            let words = Provider::parse(text).unwrap().words.join("|");
            assert!(words.contains(expected), "{text}: {words}");
        }
    }

    #[test]
    fn errors_name_the_key_and_no_value() {
        for (text, expected) in [
            ("provider=SECRET", OTHER_PROVIDER),
            ("provider=aws tag_key=SECRET", "provider=aws: expected both tag_key and tag_value"),
            ("provider=aws tag_key=a tag_value=b c SECRET=", MALFORMED),
            ("provider=aws tag_key=\"SECRET", MALFORMED),
            ("provider=k8s namespace=a namespace=SECRET", MALFORMED),
            ("provider=k8s namespace=--SECRET", "provider=k8s: namespace must not begin with - or @"),
            (
                "provider=k8s selector=SECRET",
                "provider=k8s: unknown key selector; expected host_network, label_",
            ),
            ("provider=azure vm_scale_set=SECRET", "provider=azure: expected either tag_name"),
            ("provider=gce project_name=SECRET", "provider=gce: expected tag_value"),
        ] {
            let error = Provider::parse(text).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains("SECRET"), "{text}: {error}");
        }
    }
}
