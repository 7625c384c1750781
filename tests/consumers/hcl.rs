//! Compares the reader of HCL with that of the program `consul`. Both write generated config entries to an agent.

use std::{ffi::OsStr, fs};

use fastrand::Rng;
use serde_json::{Value, json};

use crate::support::{Agent, Folder, installed, lictor_path, piped, run, wait_for};

#[rustfmt::skip]
const STRING_PARTS: &[&str] = &[
    "a", " ", "é", "😀", "\t", "#", "//", "/*", "*/", "'", ",", "}", "]", "=", "<<E", "$ ", "${a}", "${f(\"x\")}", r"\n", r"\t",
    r"\r", r"\a", r"\v", r"\\", r#"\""#, r"\x41", r"\101", r"\xc3\xa9", r"\303\251", r"\xe2\x82\254", r"\u00e9", r"\U0001F600",
];
#[rustfmt::skip]
const LITERALS: &[&str] = &[
    "0", "-0", "7", "-12", "010", "-010", "0x1f", "-0X1F", "1.", ".5", "-1.25", "09.5", "1e3", "1E+3", "1.5e-3", "true", "false",
];
const HEREDOC_LINES: &[&str] =
    &["", "text", "{\"a\": 1},", "END2", "xEND", "END x", "# c", "/* c", "${a} \\n \"", "}", "<<END"];
const INDENTS: &[&str] = &["", "  ", "    ", "\t"];
const GAPS: &[&str] = &[
    "",
    " ",
    "  ",
    "\t",
    "\n",
    " # \"}\n",
    " // <<END\n",
    "/* , */",
    "/*/ z = 1 /*/",
    "/**/",
    "/* \n ** */",
];

struct Generator(Rng);

impl Generator {
    fn pick(&mut self, all: &[&'static str]) -> &'static str {
        all[self.0.usize(..all.len())]
    }

    /// Returns up to `max` generated texts.
    fn some(&mut self, max: usize, mut part: impl FnMut(&mut Self, usize) -> String) -> String {
        (0..self.0.usize(..=max)).map(|at| part(self, at)).collect()
    }

    /// Returns a block, or a key with its value. A key may be repeated with a value of the same kind.
    fn member(&mut self, key: &str, depth: usize) -> String {
        let key = if self.0.bool() { format!("\"{key}\"") } else { key.into() };
        let (kind, end) =
            (self.0.usize(..if depth < 3 { 5 } else { 3 }), self.pick(&["\n", ",", " ", ",\n"]));
        let start = format!("{}{key}{}", self.pick(GAPS), self.pick(GAPS));
        let mut assign = |value: fn(&mut Self) -> String| {
            let count = self.0.usize(1..=2);
            (0..count).map(|_| format!("{start}={}{}{end}", self.pick(GAPS), value(self))).collect()
        };
        match kind {
            0 => assign(Self::text),
            1 => assign(Self::list),
            2 => format!("{start}={}{end}", self.scalar()),
            _ => {
                let label = self.pick(&["", "=", " x ", " \"x y\" z "]);
                format!(
                    "{start}{label}{{{}}}{end}",
                    self.some(3, |it, at| it.member(&format!("k-{at}.a"), depth + 1))
                )
            }
        }
    }

    fn list(&mut self) -> String {
        let more = self.some(3, |it, _| format!("{}{}{}", it.pick(&[",", ",,"]), it.pick(GAPS), it.scalar()));
        format!("[{}{}{more}{}]", self.pick(&["", ",", "\n"]), self.scalar(), self.pick(&["", ",", " # c\n"]))
    }

    fn scalar(&mut self) -> String {
        if self.0.usize(..3) == 0 { self.text() } else { self.pick(LITERALS).into() }
    }

    fn text(&mut self) -> String {
        match self.0.bool() {
            true => format!("\"{}\"", self.some(5, |it, _| it.pick(STRING_PARTS).into())),
            false => {
                // This version of Consul misses the marker of `<<-END` if it is not indented.
                let (dash, indent) = (self.pick(&["", "-"]), self.pick(INDENTS));
                let indent = if indent.is_empty() && !dash.is_empty() { " " } else { indent };
                let lines = self.some(3, |it, _| format!("{}{}\n", it.pick(INDENTS), it.pick(HEREDOC_LINES)));
                format!("<<{dash}END\n{lines}{indent}END\n")
            }
        }
    }
}

/// Turns all numbers into fractions, because Consul prints `1e3` as an integer.
fn with_floats(value: &Value) -> Value {
    match value {
        Value::Number(number) => json!(number.as_f64()),
        Value::Array(items) => items.iter().map(with_floats).collect(),
        Value::Object(members) => members.iter().map(|(key, it)| (key.clone(), with_floats(it))).collect(),
        other => other.clone(),
    }
}

#[test]
fn generated_hcl_means_the_same_as_in_consul() {
    let Some(consul) = installed("clients/consul/bin/consul") else { return };
    let (agent, folder) = (Agent::start(&["-dev"]), Folder::new());
    let is_ready = || agent.request("PUT", "/v1/config", r#"{"Kind":"mesh"}"#).0 == 200;
    wait_for("a leader", || is_ready().then_some(()), || agent.log());
    let read_by = |program: &OsStr| {
        let mut command = piped(program);
        command.env_clear().env("CHECKPOINT_DISABLE", "1").env("CONSUL_HTTP_ADDR", agent.http().to_string());
        run(command.args(["config", "write"]).arg(folder.join("entry.hcl"))).success();
        with_floats(&agent.get("/v1/config/proxy-defaults/global")["Config"])
    };
    for (seed, line_end) in [(1, "\n"), (2, "\n"), (3, "\r\n")] {
        let mut generator = Generator(Rng::with_seed(seed));
        let members: Vec<String> = (0..400).map(|at| generator.member(&format!("k{at}"), 0)).collect();
        let text =
            format!("Kind = \"proxy-defaults\"\nName = \"global\"\nConfig {{\n{}\n}}\n", members.concat());
        fs::write(folder.join("entry.hcl"), text.replace('\n', line_end)).unwrap();
        let (expected, found) = (read_by(consul.as_ref()), read_by(lictor_path().as_ref()));
        for (at, member) in members.iter().enumerate() {
            let key = format!("k{at}");
            assert!(!expected[&key].is_null(), "seed {seed}: Consul has not read {member:?}");
            assert_eq!(found[&key], expected[&key], "seed {seed}: {member:?}");
        }
        assert_eq!(found, expected, "seed {seed}");
    }
}
