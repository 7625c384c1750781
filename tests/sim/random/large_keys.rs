//! A program rewrites a large key over more connections than an agent serves at once.

use fastrand::Rng;

use crate::{
    api::Api,
    support::{security::ROOT, system::thread},
    world::{PRIMARY, World},
};

pub struct LargeKeys {
    agents: Vec<Api>,
    /// Number of further bursts. It limits the real time of a seed.
    left: u32,
}

const PATH: &str = "/v1/kv/large";
const VALUE_BYTES: usize = 450_000;
const CONNECTIONS: u8 = 8;

impl LargeKeys {
    pub fn new(world: &World) -> LargeKeys {
        LargeKeys { agents: world.agents(PRIMARY).into_iter().map(|at| world.api(at)).collect(), left: 10 }
    }

    pub fn step(&mut self, random: &mut Rng) {
        if self.left > 0 {
            self.left -= 1;
            let _may_fail = burst(self.agents[random.usize(..self.agents.len())]);
        }
    }

    /// Checks that each agent accepts a whole burst again, and that the key has one of its values.
    pub fn finish(&self, world: &mut World) {
        for api in &self.agents {
            let value = world.wait("a burst of large writes", |_| {
                burst(*api)?;
                api.send_as(ROOT, "GET", &format!("{PATH}?raw"), b"")
            });
            assert!(value == vec![value[0]; VALUE_BYTES], "a damaged value of {} bytes", value.len());
        }
        world.wait("the removal of the large key", |world| world.api(0).send("DELETE", PATH, ""));
    }
}

fn burst(api: Api) -> Result<(), String> {
    thread::scope(|scope| {
        let write = |byte| scope.spawn(move || api.send_as(ROOT, "PUT", PATH, &vec![byte; VALUE_BYTES]));
        let writes = Vec::from_iter((0..CONNECTIONS).map(write));
        writes.into_iter().try_for_each(|write| write.join().unwrap().map(drop))
    })
}
