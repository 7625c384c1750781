//! Compares the CPU time for each byte of the built-in proxy with that of HAProxy. Each carries the same data through two
//! processes with mutual TLS between them, with the same certificates and the same cipher. It needs `haproxy`.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    thread,
};

use serde_json::Value;

use crate::support::{
    Client, DEADLINE, Folder, Outcome, Process, Served, cpu_micros, lictor_path, piped, poll,
};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 8, 29);
const SERVICE_PORT: u16 = 7000;
/// The port for the application, and the one with TLS.
const LICTOR_PORTS: (u16, u16) = (7001, 7002);
const HAPROXY_PORTS: (u16, u16) = (7003, 7004);
/// Bytes that all connections together send in one round. The service sends them back.
const BYTES: usize = 512 << 20;
const BLOCK_BYTES: usize = 64 << 10;
const ROUNDS: usize = 4;

pub fn run() -> Outcome<()> {
    let agent = Served::agent_at(ADDRESS, &["-server", "-bootstrap"])?;
    let service = TcpListener::bind((ADDRESS, SERVICE_PORT))?;
    thread::spawn(move || {
        service.incoming().flatten().for_each(|stream| drop(thread::spawn(|| echo(stream))))
    });
    let folder = Folder::new();
    let lictor = start_lictor(&agent)?;
    let haproxy = start_haproxy(&agent, &folder)?;
    println!("{:<13}{:>16}{:>17}{:>8}", "connections", "lictor ns/byte", "HAProxy ns/byte", "ratio");
    for connections in [1, 16] {
        let (mut own, mut other) = (f64::MAX, f64::MAX);
        for _ in 0..ROUNDS {
            own = own.min(measure(&lictor, LICTOR_PORTS.0, connections)?);
            other = other.min(measure(&haproxy, HAPROXY_PORTS.0, connections)?);
        }
        println!("{connections:<13}{own:>16.2}{other:>17.2}{:>8.2}", own / other);
    }
    Ok(())
}

fn start_lictor(agent: &Served) -> Outcome<[Process; 2]> {
    let start = |flags: String| {
        let mut command = piped(lictor_path());
        Process::start(
            command
                .args(["connect", "proxy"])
                .args(flags.split(' '))
                .arg(format!("-http-addr={}", agent.http)),
        )
    };
    let (plain, secure) = LICTOR_PORTS;
    let proxies = [
        start(format!("-service=web -upstream=db:{ADDRESS}:{plain}")),
        start(format!(
            "-service=db -listen={ADDRESS}:{secure} -service-addr={ADDRESS}:{SERVICE_PORT} -register"
        )),
    ];
    wait_for_traffic(proxies, plain)
}

fn start_haproxy(agent: &Served, folder: &Folder) -> Outcome<[Process; 2]> {
    let get = |path: &str| -> Outcome<Value> {
        Ok(serde_json::from_slice(&Client::connect(agent.http)?.get(path)?)?)
    };
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string() + "\n";
    folder.write("root.pem", &text(&get("/v1/agent/connect/ca/roots")?["Roots"][0]["RootCert"]));
    let (plain, secure) = HAPROXY_PORTS;
    let start = |service: &str, bind: &str, server: &str| -> Outcome<Process> {
        let leaf = get(&format!("/v1/agent/connect/ca/leaf/{service}"))?;
        folder.write(&format!("{service}.pem"), &(text(&leaf["CertPEM"]) + &text(&leaf["PrivateKeyPEM"])));
        let tls = format!(
            "ssl crt {0}/{service}.pem ca-file {0}/root.pem verify required ciphersuites TLS_AES_256_GCM_SHA384",
            folder.display()
        );
        let config = format!(
            "global\n maxconn 100\nlisten mesh\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n bind {ADDRESS}:{bind}\n server next {ADDRESS}:{server}\n"
        );
        folder.write(service, &config.replace("WITH_TLS", &tls));
        Ok(Process::start(piped("haproxy").args(["-db", "-f"]).arg(folder.join(service))))
    };
    let proxies = [
        start("web", &plain.to_string(), &format!("{secure} WITH_TLS"))?,
        start("db", &format!("{secure} WITH_TLS"), &SERVICE_PORT.to_string())?,
    ];
    wait_for_traffic(proxies, plain)
}

fn wait_for_traffic(proxies: [Process; 2], port: u16) -> Outcome<[Process; 2]> {
    match poll(DEADLINE, &mut || transfer(port, 1).is_ok()) {
        true => Ok(proxies),
        false => {
            Err(format!("the proxies carry no traffic:\n{}{}", proxies[0].log(), proxies[1].log()).into())
        }
    }
}

/// Returns the CPU time of both proxies in ns for each byte that passes through them.
fn measure(proxies: &[Process; 2], port: u16, connections: usize) -> Outcome<f64> {
    let cpu = || proxies.iter().map(|proxy| cpu_micros(proxy.id())).sum::<io::Result<f64>>();
    let before = cpu()?;
    let blocks = BYTES / BLOCK_BYTES / connections;
    let clients: Vec<_> = (0..connections).map(|_| thread::spawn(move || transfer(port, blocks))).collect();
    clients.into_iter().try_for_each(|client| client.join().expect("the thread does not panic"))?;
    Ok((cpu()? - before) * 1e3 / (2 * BYTES) as f64)
}

/// Sends blocks of data, and reads them again.
fn transfer(port: u16, blocks: usize) -> io::Result<()> {
    let stream = TcpStream::connect((ADDRESS, port))?;
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.set_write_timeout(Some(DEADLINE))?;
    thread::scope(|scope| {
        scope.spawn(|| {
            let block = vec![7; BLOCK_BYTES];
            (0..blocks).try_for_each(|_| (&stream).write_all(&block))
        });
        let mut block = vec![0; BLOCK_BYTES];
        (0..blocks).try_for_each(|_| (&stream).read_exact(&mut block))
    })
}

fn echo(mut stream: TcpStream) -> io::Result<()> {
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        match stream.read(&mut block)? {
            0 => return stream.shutdown(Shutdown::Write),
            bytes => stream.write_all(&block[..bytes])?,
        }
    }
}
