//! Types the commands of `examples/compose/README.md`, with real Docker and the image of a release.

use std::fs;

use crate::{
    engine::Engine,
    install,
    network::Network,
    support::{MOUNTS, installed, repository, require, run},
};

#[test]
fn three_secured_servers_keep_their_data_when_their_containers_are_replaced() {
    require!(MOUNTS, "dpkg-deb", "buildah", "runc", "iptables", "dig", "/bin/busybox");
    let Some(docker) = installed("clients/docker") else { return };
    let Some(compose) = installed("clients/compose/bin/docker-compose") else { return };
    let image = install::file(".image.tar");
    let example = repository().join("examples/compose");
    let readme = fs::read_to_string(example.join("README.md")).unwrap();
    Network::isolate(|_| {
        let engine = Engine::docker(&docker);
        run(engine.client("load -i").arg(&image)).success();
        let type_line = |line: &str| {
            let line = line.replace("docker compose", compose.to_str().unwrap());
            run(engine.command("sh").args(["-ec", &line]).current_dir(&example))
        };
        let succeed = |line: &str| {
            let finished = type_line(line);
            assert!(
                finished.is_success(),
                "{line}: {}\n{}",
                finished.text(),
                type_line("docker compose logs").text()
            );
            finished.stdout
        };
        let printed = Vec::from_iter(readme.lines().filter_map(|line| line.strip_prefix("$ ")).map(succeed));
        assert_eq!(printed.last().unwrap().matches("172.30.53.1").count(), 3, "{printed:?}");
        assert!(succeed("curl -s -X PUT -d red 172.30.53.13:8500/v1/kv/color").contains("Permission denied"));

        succeed("docker compose exec oak lictor kv put color blue");
        succeed("docker compose down; docker compose up --wait");
        succeed("docker compose exec yew lictor status -wait 1m");
        assert_eq!(succeed("docker compose exec oak lictor kv get color"), "blue\n");
        assert_eq!(succeed("docker compose exec oak lictor invite -list -format json").trim(), "[]");
    });
}
