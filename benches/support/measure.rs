//! Ways to measure that several measurements share.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::{Process, cpu_micros, own_cpu_time, program::Outcome};

/// Longest time that [`wait_until`] waits. After it, the measurement fails.
const WAIT_MAX: Duration = Duration::from_secs(180);

/// Returns the CPU time of a server for each exchange in µs, while each client makes `times` of them in its own thread.
pub fn micros_per_exchange(
    server: &Process,
    clients: Vec<impl FnMut() -> io::Result<()> + Send>,
    times: usize,
) -> Outcome<f64> {
    let exchanges = clients.len() * times;
    let before = cpu_micros(server.id())?;
    thread::scope(|scope| {
        let running: Vec<_> = clients
            .into_iter()
            .map(|mut exchange| scope.spawn(move || (0..times).try_for_each(|_| exchange())))
            .collect();
        running.into_iter().try_for_each(|client| client.join().expect("the thread does not panic"))
    })?;
    Ok((cpu_micros(server.id())? - before) / exchanges as f64)
}

/// Returns the least value of each of two figures in several rounds. A further round before them is a warm-up.
pub fn least_of_rounds(rounds: usize, round: impl Fn() -> Outcome<[f64; 2]>) -> Outcome<[f64; 2]> {
    round()?;
    let mut least = [f64::MAX; 2];
    for _ in 0..rounds {
        let found = round()?;
        least = [least[0].min(found[0]), least[1].min(found[1])];
    }
    Ok(least)
}

/// Waits for a condition. It is checked each millisecond, because the time until it is true is measured.
pub fn wait_until(mut condition: impl FnMut() -> bool) -> Outcome<()> {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > WAIT_MAX {
            return Err(format!("the agent has not reached the expected state within {WAIT_MAX:?}").into());
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Returns the CPU time of this process in µs.
pub fn own_cpu_micros() -> f64 {
    own_cpu_time().as_secs_f64() * 1e6
}

/// Lets this process and its children open thousands of sockets.
pub fn raise_open_files_limit() -> Outcome<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard.min(65_536), hard)?)
}
