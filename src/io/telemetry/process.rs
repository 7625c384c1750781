//! Reads the metrics of this process from the operating system. Their names are the standard ones of
//! Prometheus.

use std::fs;

use nix::sys::{
    resource::{Resource, UsageWho, getrlimit, getrusage},
    time::TimeVal,
};

use chrono::{DateTime, Utc};
use tokio::runtime::Handle;

use super::metric::{Metric, Value};
use crate::clock;

/// Returns memory, CPU time, threads, open files and the start time. Values that the system does not provide are left
/// out.
pub fn process_metrics(start: DateTime<Utc>) -> Vec<Metric> {
    let mut metrics = vec![Metric::gauge(
        "process.start_time_seconds",
        "Time at which the agent started, in seconds since 1970.",
        start.timestamp_millis() as f64 / 1e3,
    )];
    let mut gauge = |name, help, value: Option<f64>| {
        metrics.extend(value.map(|value| Metric::gauge(name, help, value)));
    };
    let uptime = (clock::utc() - start).as_seconds_f64().max(0.0);
    gauge("process.uptime_seconds", "Time since the agent started, in seconds.", Some(uptime));
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |name| field(&status, name).map(|kilobytes| kilobytes * 1024.0);
    let (resident, anonymous) = (bytes("VmRSS:"), bytes("RssAnon:"));
    gauge("process.resident_memory_bytes", "Resident memory.", resident);
    gauge("process.virtual_memory_bytes", "Size of the address space.", bytes("VmSize:"));
    gauge("consul.runtime.sys_bytes", "Resident memory.", resident);
    gauge("consul.runtime.alloc_bytes", "Memory allocated by the agent, without files in memory.", anonymous);
    let tasks = Handle::try_current().map(|runtime| runtime.metrics().num_alive_tasks() as f64);
    gauge("consul.runtime.num_goroutines", "Number of asynchronous tasks.", tasks.ok());
    for name in ["consul.runtime.total_gc_pause_ns", "consul.runtime.total_gc_runs"] {
        gauge(name, "Always 0, because there is no garbage collector.", Some(0.0));
    }
    gauge("process.threads", "Number of threads.", field(&status, "Threads:"));
    let open = fs::read_dir("/proc/self/fd").ok().map(|open| open.count() as f64);
    gauge("process.open_fds", "Number of open file descriptors.", open);
    let limit = |resource| getrlimit(resource).ok().map(|(soft, _)| soft as f64);
    let (files, address_space) = (limit(Resource::RLIMIT_NOFILE), limit(Resource::RLIMIT_AS));
    gauge("process.max_fds", "Maximum number of open file descriptors.", files);
    gauge("process.virtual_memory_max_bytes", "Maximum size of the address space.", address_space);
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let secs = |time: TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
        metrics.push(Metric {
            name: "process.cpu_seconds_total",
            labels: Vec::new(),
            help: "CPU time used, in seconds.",
            value: Value::Total(secs(usage.user_time()) + secs(usage.system_time())),
        });
    }
    metrics
}

fn field(status: &str, name: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_metrics_are_not_zero() {
        let _task = tokio::spawn(std::future::pending::<()>());
        let metrics = process_metrics(clock::utc());
        for name in [
            "process.start_time_seconds",
            "process.resident_memory_bytes",
            "process.virtual_memory_bytes",
            "process.virtual_memory_max_bytes",
            "process.threads",
            "process.open_fds",
            "process.max_fds",
            "process.cpu_seconds_total",
            "consul.runtime.alloc_bytes",
            "consul.runtime.sys_bytes",
            "consul.runtime.num_goroutines",
        ] {
            let metric =
                metrics.iter().find(|metric| metric.name == name).unwrap_or_else(|| panic!("{name}"));
            assert!(
                matches!(metric.value, Value::Gauge(value) | Value::Total(value) if value > 0.0),
                "{metric:?}"
            );
        }
    }
}
