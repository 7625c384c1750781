//! Measures the copy of a Kubernetes cluster: time, CPU and memory of the first copy, and what one changed pod writes.
//! The API server is a thread with recorded objects, so that only lictor is measured.
//!
//! ```text
//! cargo bench --bench agent -- kubernetes
//! ```

use std::{
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::Instant,
};

use serde_json::{Value, json};

use crate::support::{Client, DEADLINE, Folder, Outcome, Served, poll};

const SERVER: Ipv4Addr = Ipv4Addr::new(127, 79, 1, 1);
const PODS_PER_SERVICE: usize = 10;

pub fn run() -> Outcome<()> {
    let (small, large) = (measure(100)?, measure(1000)?);
    println!(
        "ten times the pods: {:.1} times the CPU, {:.1} times the memory",
        large[0] / small[0],
        large[1] / small[1]
    );
    Ok(())
}

/// Returns the CPU time and the memory that the first copy of this number of services has added.
fn measure(services: usize) -> Outcome<[f64; 2]> {
    let (listener, folder) = (TcpListener::bind((SERVER, 0))?, Folder::new());
    let clusters =
        json!([{"name": "c", "cluster": {"server": format!("http://{}", listener.local_addr()?)}}]);
    let contexts = json!([{"name": "c", "context": {"cluster": "c"}}]);
    folder.write(
        "kubeconfig",
        &json!({"current-context": "c", "contexts": contexts, "clusters": clusters}).to_string(),
    );
    let config = format!(
        r#"-hcl=lictor {{ kubernetes {{ name = "prod", kubeconfig = {:?} }} }}"#,
        folder.join("kubeconfig")
    );
    let lists = [(0..services).map(service).collect(), (0..services).map(|at| slice(at, true)).collect()];
    let server = Served::agent_at(SERVER, &["-server", "-bootstrap", &config])?;
    let (mut client, (watches, slice_watches)) = (Client::connect(server.http)?, mpsc::channel());
    let mut get = |path: &str| {
        client.get(path).ok().and_then(|body| serde_json::from_slice(&body).ok()).unwrap_or(Value::Null)
    };
    let (cpu, memory, start) = (server.cpu_micros()?, server.rss_mb()?, Instant::now());
    thread::spawn(move || serve(&listener, &lists, &watches));
    // Instances are written in the order of their names.
    let last = format!("/v1/health/service/s{:04}", services - 1);
    if !poll(DEADLINE, &mut || get(&last).as_array().is_some_and(|all| all.len() == PODS_PER_SERVICE)) {
        return Err("the copy is incomplete".into());
    }
    let (time, cpu, memory) =
        (start.elapsed(), (server.cpu_micros()? - cpu) / 1e6, server.rss_mb()? - memory);
    let before = get("/v1/health/node/kubernetes-prod");
    let pods = before.as_array().map_or(0, Vec::len);
    println!(
        "{pods} pods of {services} services: first copy in {time:.2?}, with {cpu:.2} s of CPU and {memory:.1} MB"
    );

    let (mut watch, start): (TcpStream, _) = (slice_watches.recv_timeout(DEADLINE)?, Instant::now());
    writeln!(watch, "{}", json!({"type": "MODIFIED", "object": slice(0, false)}))?;
    poll(DEADLINE, &mut || {
        get("/v1/health/service/s0000?passing").as_array().is_some_and(|all| all.len() < PODS_PER_SERVICE)
    });
    let (time, after) = (start.elapsed(), get("/v1/health/node/kubernetes-prod"));
    let newest = |checks: &Value| {
        checks.as_array().into_iter().flatten().filter_map(|it| it["ModifyIndex"].as_u64()).max()
    };
    let writes =
        newest(&after).zip(newest(&before)).map(|(after, before)| after - before).ok_or("no checks")?;
    println!("one changed pod: {writes} write, after {time:.0?}");
    Ok([cpu, memory])
}

fn service(at: usize) -> Value {
    let mut it: Value =
        serde_json::from_str(include_str!("../../tests/corpus/sources/service.json")).unwrap_or_default();
    it["metadata"]["name"] = format!("s{at:04}").into();
    it
}

fn slice(at: usize, is_first_ready: bool) -> Value {
    let mut it: Value =
        serde_json::from_str(include_str!("../../tests/corpus/sources/slice.json")).unwrap_or_default();
    let pods = (0..PODS_PER_SERVICE).map(|number| {
        let mut pod = it["endpoints"][0].clone();
        pod["addresses"] = json!([format!("10.{}.{}.{}", at / 256, at % 256, number + 1)]);
        pod["targetRef"]["name"] = format!("s{at:04}-7d9c5b6f4-{number:05}").into();
        pod["conditions"]["ready"] = (number > 0 || is_first_ready).into();
        pod
    });
    it["endpoints"] = pods.collect();
    let name = format!("s{at:04}");
    (it["metadata"]["name"], it["metadata"]["labels"]["kubernetes.io/service-name"]) =
        (name.clone().into(), name.into());
    it
}

/// Answers lists in pages, and keeps watches open. Those of slices are passed on.
fn serve(listener: &TcpListener, lists: &[Vec<Value>; 2], watches: &mpsc::Sender<TcpStream>) {
    let mut open = Vec::new();
    for mut stream in listener.incoming().flatten() {
        let head: Vec<String> =
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let request = head.first().cloned().unwrap_or_default();
        let number = |name: &str| {
            request.split(['?', '&', ' ']).find_map(|it| it.strip_prefix(name)?.parse::<usize>().ok())
        };
        let is_slices = request.contains("endpointslices");
        let _closed = stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n");
        let Some(limit) = number("limit=") else {
            if is_slices {
                drop(watches.send(stream))
            } else {
                open.push(stream)
            }
            continue;
        };
        let (all, from) = (&lists[usize::from(is_slices)], number("continue=").unwrap_or(0));
        let to = all.len().min(from + limit);
        let metadata = json!({"resourceVersion": "1", "continue": if to < all.len() { to.to_string() } else { String::new() }});
        let _closed =
            stream.write_all(json!({"metadata": metadata, "items": all[from..to]}).to_string().as_bytes());
    }
}
