//! Reads the valid inputs from which mutations start.

use std::{fs, path::PathBuf};

use lictor_catalog::syntax::hcl;
use lictor_raft as raft;
use serde_json::{Value, json};

/// Returns the path of a file below `tests`.
pub fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), if cfg!(test) { "tests" } else { ".." }, name].iter().collect()
}

pub fn file(name: &str) -> Vec<u8> {
    fs::read(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns the contents of all files in a folder below `tests`, sorted by name.
pub fn files(folder: &str) -> Vec<Vec<u8>> {
    let mut paths: Vec<_> = fs::read_dir(path(folder)).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Returns the paragraphs of a file in `tests/fuzz/seeds`.
pub fn paragraphs(name: &str) -> Vec<Vec<u8>> {
    let text = String::from_utf8(file(&format!("fuzz/seeds/{name}.txt"))).unwrap();
    text.trim_end().split("\n\n").map(Vec::from).collect()
}

/// Returns the paragraphs of a file, converted from JSON to MessagePack.
fn messages(name: &str) -> impl Iterator<Item = Vec<u8>> {
    let convert =
        |json: Vec<u8>| rmp_serde::to_vec(&serde_json::from_slice::<Value>(&json).unwrap()).unwrap();
    paragraphs(name).into_iter().map(convert)
}

/// Returns configuration files. Those of the text cases use almost every key.
pub fn config() -> Vec<Vec<u8>> {
    let cases = String::from_utf8(files("config").concat()).unwrap();
    let sections = cases.split("\n-- ").filter_map(|section| section.split_once(".hcl\n"));
    let valid = sections.map(|(_, text)| text).filter(|text| hcl::parse(&"case".into(), text).is_ok());
    files("corpus/config").into_iter().chain(valid.map(Vec::from)).collect()
}

/// Returns a snapshot of Consul 1.7.3, its records, and records of later versions.
pub fn consul_snapshots() -> Vec<Vec<u8>> {
    use lictor_consul::snapshot::fuzz;
    let (archive, mut state) = (file("corpus/consul/1.7.3.snap"), Vec::new());
    let mut copy =
        |from: &mut dyn std::io::Read| from.read_to_end(&mut state).map(drop).map_err(|it| it.to_string());
    raft::read_consul_archive(&mut &archive[..], u64::MAX, &mut copy).unwrap();
    let cases = String::from_utf8(file("corpus/consul/records.txt")).unwrap();
    [archive, state].into_iter().chain(cases.split("\n== ").skip(1).map(fuzz::state_of_case)).collect()
}

/// Returns messages between agents, each in a frame.
pub fn rpc() -> Vec<Vec<u8>> {
    let frame = |content: Vec<u8>| [&[1], &(content.len() as u32).to_be_bytes()[..], &content].concat();
    let large = rmp_serde::to_vec(&json!({ "rows": "x".repeat(5000) })).unwrap();
    let mut seeds: Vec<_> = messages("rpc").chain([large]).map(frame).collect();
    seeds.push(seeds[..3].concat());
    seeds
}

/// Returns log entries, messages, an archive, and the snapshots of released versions, whole and in frames.
pub fn raft() -> Vec<Vec<u8>> {
    let mut seeds = files("fuzz/seeds/entries");
    seeds.push(raft::fuzz::wal_content());
    seeds.extend(messages("raft").chain([file("formats/v2/archive"), file("formats/v4/archive-tar")]));
    for snapshot in (1..=4).flat_map(|version| files(&format!("formats/v{version}/raft/snapshots"))) {
        let frames = raft::fuzz::split_frames(&snapshot).into_iter();
        seeds.extend(frames.filter(|frame| !frame.is_empty()).map(Vec::from));
        seeds.push(snapshot);
    }
    seeds
}
