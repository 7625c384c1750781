//! Measures the CPU time of `/v1/health/service`. For comparison, a minimal hyper server sends the same bytes. Both run
//! in separate processes. There are 64 connections, and each sends its next request after the response.
//!
//! ```text
//! cargo bench --bench agent -- http   3, 200 and 10,000 instances
//! agent http serve FILE               the minimal server; prints its address
//! ```

use std::{convert::Infallible, fs, path::Path, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, header::CONTENT_TYPE, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;

use crate::support::{Client, Folder, Outcome, Served, least_of_rounds, micros_per_exchange};

const CONNECTIONS: usize = 64;
/// Name of each service, its instances, and the requests per connection.
const SERVICES: [(&str, usize, usize); 3] = [("small", 3, 1_000), ("middle", 200, 100), ("large", 10_000, 4)];

pub fn run(arguments: &[&str]) -> Outcome<()> {
    match arguments {
        [] => measure(),
        ["serve", file] => serve(Path::new(file)),
        _ => Err("http [serve FILE]".into()),
    }
}

fn measure() -> Outcome<()> {
    let agent = Served::agent("limits { http_max_conns_per_client = 0 }")?;
    println!("{:<10}{:>10}{:>14}{:>14}{:>8}", "instances", "bytes", "us/answer", "us/static", "ratio");
    for (service, instances, times) in SERVICES {
        agent.register(service, instances, 0)?;
        let path = format!("/v1/health/service/{service}?passing");
        let bytes = Client::connect(agent.http)?.get(&path)?;
        let folder = Folder::new();
        let file = folder.join("response.json");
        fs::write(&file, &bytes)?;
        let plain = Served::own(&["serve", &file.display().to_string()])?;

        let [agent_micros, plain_micros] =
            least_of_rounds(3, || Ok([ask(&agent, &path, times)?, ask(&plain, &path, times)?]))?;
        println!(
            "{instances:<10}{:>10}{agent_micros:>14.1}{plain_micros:>14.1}{:>8.2}",
            bytes.len(),
            agent_micros / plain_micros
        );
    }
    Ok(())
}

/// Returns the CPU time of the server per response in µs.
fn ask(served: &Served, path: &str, times: usize) -> Outcome<f64> {
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut client = Client::connect(served.http)?;
        clients.push(move || client.get(path).map(drop));
    }
    micros_per_exchange(&served.process, clients, times)
}

fn serve(file: &Path) -> Outcome<()> {
    let bytes = Bytes::from(fs::read(file)?);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        println!("{}", listener.local_addr()?);
        loop {
            let (stream, _) = listener.accept().await?;
            stream.set_nodelay(true)?;
            let bytes = bytes.clone();
            let answer = service_fn(move |_| {
                let response = Response::builder().header(CONTENT_TYPE, "application/json");
                let response = response.body(Full::new(bytes.clone())).expect("a valid response");
                async move { Ok::<_, Infallible>(response) }
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new())
                .header_read_timeout(Duration::from_secs(120))
                .max_buf_size(16 * 1024)
                .title_case_headers(true);
            tokio::spawn(http.serve_connection(TokioIo::new(stream), answer));
        }
    })
}
