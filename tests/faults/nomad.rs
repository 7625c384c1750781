//! Runs a job of Nomad with services, a template and sidecars, after the steps of `docs/connect/programs.md`.

use std::{env, fs, os::unix::fs::symlink, path::Path};

use crate::{
    network::Network,
    support::{
        ENVOY, Folder, Process, envoy_program, installed, lictor_path, piped, programs::Datacenter,
        repository, require, run, try_request, wait_for,
    },
};

/// The address of the bridge of [`Network`]. No other network can be reached from it.
const HOST: [u8; 4] = [10, 98, 0, 254];

/// One agent is both server and client. It looks neither for updates nor for the metadata of a cloud.
const CONFIG: &str = r#"
data_dir             = "/run/nomad"
bind_addr            = "10.98.0.254"
disable_update_check = true

server {
  enabled          = true
  bootstrap_expect = 1
}

client {
  enabled           = true
  network_interface = "hub"
  cni_path          = "/usr/lib/cni"
  cpu_total_compute = 4000
  options = {
    "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce"
    "driver.allowlist"     = "raw_exec"
  }
}

plugin "raw_exec" {
  config {
    enabled    = true
    no_cgroups = true
  }
}
"#;

/// In its own mount namespace, Nomad sees no cgroups, and its files and those of the CNI plugins are in memory.
const START: &str = "
    umount --recursive --lazy /sys/fs/cgroup
    mount -t tmpfs none /run
    mount -t tmpfs none /var/lib
    exec nomad agent -config=nomad.hcl -config=consul.hcl";

#[test]
fn request_passes_through_the_sidecars_of_a_job_to_its_template() {
    require!(ENVOY, "busybox", "iptables", "/usr/lib/cni/bridge");
    let Some(program) = installed("clients/nomad/bin/nomad") else { return };
    Network::isolate(|_| {
        let mut datacenter = Datacenter::start();
        datacenter.client.folder.write("grpc.hcl", &datacenter.block("Nomad", "hcl"));
        datacenter.client.restart();
        let Datacenter { server, client } = &datacenter;
        let token = datacenter.token("Nomad", "nomad");
        let folder = Folder::new();
        let settings = datacenter.block("Nomad", "nomad");
        folder.write("consul.hcl", &settings.replace(r#"token        = "SECRET""#, token.setting()));
        let agent = start_agent(&program, &folder, &client.folder);
        let nomad = |words: &[&str]| {
            let mut command = piped(&program);
            command.env_clear().env("NOMAD_ADDR", "http://10.98.0.254:4646").current_dir(repository());
            run(command.args(words))
        };
        let state =
            || format!("{}\n{}\n{}", nomad(&["job", "status", "shop"]).text(), agent.log(), client.log());
        let response = || try_request((HOST, 8081).into(), "GET", "/", "").unwrap_or_default();
        let wait_for_text = |text: &str| {
            let is_expected = || (response() == (200, text.into())).then_some(());
            wait_for(text, is_expected, || format!("{:?}\n{}", response(), state()));
        };

        // The check of `api` passes once its sidecar runs and its template is filled.
        datacenter.administer("PUT", "/v1/kv/shop/greeting", "hello");
        agent.wait_for_log("node registration complete");
        nomad(&["job", "run", "-detach", "tests/faults/nomad.hcl"]).success();
        for service in ["api", "api-sidecar-proxy", "web-sidecar-proxy"] {
            let path = format!("/v1/health/service/{service}?passing");
            wait_for(service, || datacenter.get(&path).get(0).map(drop), state);
        }
        client.run_until(&["connect", "status"], |status| status.stdout.matches("up to date").count() == 2);

        // Only an intention lets the request pass.
        assert_ne!(response().0, 200);
        run(&mut server.command(&["intention", "create", "web", "api"])).success();
        wait_for_text("hello to ash:8081");
        datacenter.administer("PUT", "/v1/kv/shop/greeting", "goodbye");
        wait_for_text("goodbye to ash:8081");
        datacenter.assert_refused(&token, &["PUT /v1/kv/shop/greeting x", "GET /v1/operator/keyring"]);

        // Nomad removes the services and the tokens of a job.
        let sidecar_tokens =
            || datacenter.administer("GET", "/v1/acl/tokens", "").matches("_nomad_si").count();
        assert_eq!(sidecar_tokens(), 2);
        nomad(&["job", "stop", "-detach", "shop"]).success();
        for name in ["api.service.consul.", "web.service.consul."] {
            client.wait_for_name(name, &[]);
        }
        wait_for("the end of the tokens", || (sidecar_tokens() == 0).then_some(()), state);
    });
}

/// Starts Nomad on the host whose agent has its files in `lictor_dir`. All its tasks end with the returned process.
fn start_agent(program: &Path, folder: &Folder, lictor_dir: &Path) -> Process {
    folder.write("nomad.hcl", CONFIG);
    let programs = folder.join("bin");
    fs::create_dir(&programs).unwrap();
    for (name, target) in
        [("nomad", program), ("consul", Path::new(lictor_path())), ("envoy", &envoy_program())]
    {
        symlink(target, programs.join(name)).unwrap();
    }
    let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
    let mut command = piped("unshare");
    command.env_clear().env("PATH", path).env("TMPDIR", "/run").env("LICTOR_DIR", lictor_dir);
    command.args(["--pid", "--kill-child", "--mount", "--mount-proc", "sh", "-ec", START]);
    Process::start(command.current_dir(folder))
}
