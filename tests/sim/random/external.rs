//! Two instances without an agent, which the servers of the primary datacenter check. One always runs, and its check must
//! never be written again. The other one stops and starts, and its check must follow.

use serde_json::{Value, json};

use super::facts::Facts;
use crate::{
    exceptions::Exception,
    simulator::{program::OPERATOR, tcp::Listener},
    world::{PRIMARY, World},
};

pub struct External {
    /// The listener of the instance that always runs.
    steady: Option<Listener>,
    /// The first record of its check that has passed.
    first_record: Value,
    changing: Option<Listener>,
}

/// The name of a service, and its port.
type Target = (&'static str, u16);

const STEADY: Target = ("steady", 9500);
const CHANGING: Target = ("changing", 9501);

/// Returns the configuration of a server.
pub fn configure() -> String {
    if stores_networks() {
        return String::new();
    }
    format!(r#"lictor {{ external_checks {{ networks = ["{OPERATOR}"] }} }}"#)
}

fn stores_networks() -> bool {
    crate::simulator::seed().is_multiple_of(2)
}

impl External {
    pub fn start(world: &mut World) -> External {
        let (steady, changing) = (Some(listen(STEADY)), Some(listen(CHANGING)));
        if stores_networks() {
            let body = json!({"Networks": [OPERATOR]}).to_string();
            world.wait("the networks", |world| world.api(0).put("/v1/operator/external-checks", &body));
        }
        register(world, 0, STEADY);
        register(world, 0, CHANGING);
        wait_for_status(world, 0, CHANGING, "passing");
        External { steady, changing, first_record: wait_for_status(world, 0, STEADY, "passing") }
    }

    /// Stops or starts the instance that should always run, so that its judge can be tested.
    pub fn set_steady_running(&mut self, is_running: bool) {
        self.steady = self.steady.take().or_else(|| Some(listen(STEADY))).filter(|_| is_running);
    }

    /// Stops or starts the changing instance, and repeats the registration of the other one with the wrong status. It does
    /// nothing while a server that may lead cannot probe or write.
    pub fn check_change(&mut self, world: &mut World) {
        let facts = Facts::of(world);
        let mut running = facts.servers(PRIMARY).map(|at| &facts.hosts[at]).filter(|host| host.responds);
        let are_able = running.all(|host| host.is_well() && !host.is_disk_full);
        let Some(at) = facts.agents(PRIMARY).find(|at| facts.can_write(*at, PRIMARY)) else {
            return;
        };
        if Exception::ProbesOfSickServer.excuses(!are_able) {
            return;
        }
        register(world, at, STEADY);
        self.changing = self.changing.take().is_none().then(|| listen(CHANGING));
        wait_for_status(world, at, CHANGING, if self.changing.is_some() { "passing" } else { "critical" });
    }

    /// Checks the end of a run. A restore may give the record other indexes.
    pub fn check_steady(&self, world: &mut World, may_be_restored: bool) {
        let record = wait_for_status(world, 0, STEADY, "passing");
        assert!(
            record == self.first_record || Exception::CatalogGoesBack.excuses(may_be_restored),
            "the check of a healthy host without an agent was written: {record}, at first {}",
            self.first_record
        );
    }
}

fn listen((_, port): Target) -> Listener {
    Listener::bind((OPERATOR, port).into()).unwrap()
}

fn register(world: &mut World, at: usize, (name, port): Target) {
    let definition = json!({"TCP": format!("{OPERATOR}:{port}"), "Interval": "5s"});
    let body = json!({
        "Node": name, "Address": OPERATOR, "NodeMeta": {"external-node": "true"}, "Service": {"Service": name},
        "Check": {"CheckID": name, "ServiceID": name, "Status": "critical", "Definition": definition},
    });
    world.wait("an external registration", |world| {
        world.api(at).put("/v1/catalog/register", &body.to_string())
    });
}

/// Waits until the check of an instance has a status, and returns its record.
fn wait_for_status(world: &mut World, at: usize, (name, _): Target, status: &str) -> Value {
    world.wait(&format!("the external check {name} to be {status}"), |world| {
        let checks = world.api(at).get(&format!("/v1/health/checks/{name}?consistent"))?;
        if checks[0]["Status"] == status { Ok(checks[0].clone()) } else { Err(checks.to_string()) }
    })
}
