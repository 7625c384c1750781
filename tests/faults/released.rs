//! A client agent of the released version in a datacenter of the current one. The simulator cannot run it.

use crate::{
    support::{lictor_path, program_without_named_ports, released_program},
    world::{Host, World},
    writes,
};

/// The agent is installed again with the released program, and then upgraded.
#[test]
fn every_kind_of_write_works_through_a_released_client_agent() {
    let Some(released) = released_program() else { return };
    World::run(&[(1, 1), (1, 0)], "", |world| {
        let client = 1;
        world.wipe(client);
        for (program, scopes) in [
            (released, &["datacenter", "agent", "primary", "mesh"][..]),
            (lictor_path().into(), &["agent", "mesh"]),
        ] {
            world.hosts[client].program = program;
            world.start(client);
            world.datacenters().iter().for_each(|it| world.wait_for_web(&world.all(), it, &world.agents(it)));
            scopes
                .iter()
                .for_each(|scope| world.wait(scope, |world| writes::send_all(world.api(client), scope)));
        }
    });
}

/// A build before 0.1.0 keeps the report as a tag of the member, and answers from its replica as before.
#[test]
#[ignore = "needs .ci/build-release --older"]
fn older_client_agent_ignores_reports_of_health() {
    let Some(released) = program_without_named_ports() else { return };
    let prepare = |host: &mut Host| {
        if host.name == "dc1-c3" {
            host.program.clone_from(&released);
        }
    };
    World::run_with(&[(1, 3)], prepare, |world| {
        let (sender, receiver, old) = (1, 2, 3);
        let has_sender = |world: &World, at: usize| {
            let answer = world.api(at).resolve("web.service.consul");
            answer.map(|answer| answer.addresses.contains(&world.hosts[sender].address))
        };
        // Agents know only the tokens that they have seen before the outage.
        [sender, old]
            .iter()
            .for_each(|at| drop(world.wait("a token", |it| it.api(*at).get("/v1/agent/members"))));
        world.kill(0);
        world.wait("maintenance", |it| {
            it.api(sender).put("/v1/agent/service/maintenance/web?enable=true", "")
        });
        world.wait("the report", |world| {
            let members = world.api(old).get("/v1/agent/members")?.to_string();
            (members.contains("lictor_health") && !has_sender(world, receiver)?).then_some(()).ok_or(members)
        });
        assert_eq!(has_sender(world, old), Ok(true));
    });
}
