//! An operator deletes a tree of keys while the faults last, and gets it back afterwards.

use std::fs;

use fastrand::Rng;
use serde_json::json;

use crate::{
    api::Api,
    support::run,
    world::{PRIMARY, World},
};

pub struct Mistakes {
    agents: Vec<Api>,
    /// Number of further attempts. It leaves one undo file of the rate limit for the time after the faults.
    left: u32,
}

const KEYS: usize = 10;
/// Start of the names of these undo files. It ends with the CRC-32 of `mistake`, so the deletions of other clients do not match.
pub const FILE_START: &str = "before-delete-keys-f01d87b1";

impl Mistakes {
    pub fn new(world: &World) -> Mistakes {
        Mistakes { agents: world.agents(PRIMARY).into_iter().map(|at| world.api(at)).collect(), left: 3 }
    }

    pub fn step(&mut self, random: &mut Rng) {
        if self.left > 0 && random.u8(..4) == 0 {
            self.left -= 1;
            // One prefix gets only two files in a row.
            let prefix = if self.left == 0 { "mistake/" } else { "mistake" };
            let _may_fail = erase(self.agents[random.usize(..self.agents.len())], prefix);
        }
    }

    /// Checks that the servers still save undo files, and that each file of these deletions brings all keys back.
    pub fn finish(&self, world: &mut World) {
        world.wait("a deletion", |world| erase(world.api(0), "mistake/"));
        for at in world.servers(PRIMARY) {
            let files = world.wait("an undo file", |world| {
                let all = fs::read_dir(world.hosts[at].data().join("backups/.undo")).into_iter().flatten();
                let paths = all.map(|file| file.unwrap().path().display().to_string());
                let own = Vec::from_iter(paths.filter(|path| path.contains(FILE_START)));
                if own.is_empty() { Err(format!("{} has none", world.hosts[at].name)) } else { Ok(own) }
            });
            for file in files {
                let printed =
                    run(&mut world.cli(at, &["snapshot", "recover", "-prefix=mistake/", &file])).success();
                assert!(printed.contains(&format!(": {KEYS} keys")), "{printed}");
            }
        }
        assert_eq!(world.api(0).get("/v1/kv/mistake/?keys").unwrap().as_array().unwrap().len(), KEYS);
    }
}

/// Writes the tree, and deletes it.
fn erase(api: Api, prefix: &str) -> Result<(), String> {
    let writes = (0..KEYS).map(|number| json!({"KV": {"Verb": "set", "Key": format!("mistake/{number}")}}));
    api.put("/v1/txn", &json!(Vec::from_iter(writes)).to_string())?;
    api.send("DELETE", &format!("/v1/kv/{prefix}?recurse"), "").map(drop)
}
