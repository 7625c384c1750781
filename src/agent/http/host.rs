//! Describes the host for `/v1/agent/host`, from files under `/proc`. Missing values are left out, and files
//! that cannot be read are listed under `Errors`.

use std::collections::BTreeMap;

use lictor_io::{clock, host::system_file};
use nix::sys::statvfs::statvfs;
use procfs::{CpuInfo, Current, Meminfo, Uptime, boot_time_secs, process::all_processes};
use serde_json::{Map, Value, json};

/// Returns the description as JSON. This reads files, so call it on a blocking thread.
pub fn describe() -> Vec<u8> {
    let mut unread = Vec::new();
    let mut part = |result: Result<Value, String>| result.map_err(|error| unread.push(error)).ok();
    let memory = part(Meminfo::current().map(|info| memory(&info)).map_err(|error| error.to_string()));
    let cpus = part(CpuInfo::current().map(|info| cpus(&info)).map_err(|error| error.to_string()));
    let disk = part(disk("/").map_err(|error| format!("/: {error}")));
    let errors = if unread.is_empty() { Value::Null } else { json!(unread) };
    let at = clock::utc().timestamp_nanos_opt();
    let all = json!({
        "Memory": memory, "CPU": cpus, "Host": host(), "Disk": disk, "CollectionTime": at, "Errors": errors
    });
    all.to_string().into_bytes()
}

fn memory(info: &Meminfo) -> Value {
    let cached = info.cached + info.s_reclaimable.unwrap_or(0);
    let used = info.mem_total.saturating_sub(info.mem_free + info.buffers + cached);
    json!({
        "total": info.mem_total, "available": info.mem_available, "used": used,
        "usedPercent": percent(used, info.mem_total), "free": info.mem_free, "active": info.active,
        "inactive": info.inactive, "buffers": info.buffers, "cached": cached, "dirty": info.dirty,
        "shared": info.shmem, "slab": info.slab, "swapTotal": info.swap_total, "swapFree": info.swap_free,
    })
}

/// Describes each processor. The keys depend on the architecture.
fn cpus(info: &CpuInfo) -> Value {
    let cpus = (0..info.num_cores()).filter_map(|at| {
        let one = info.get_info(at)?;
        let number = |key: &str| one.get(key).and_then(|value| value.parse::<f64>().ok());
        let mut cpu =
            Map::from_iter([("cpu".to_string(), json!(one.get("processor")?.parse::<u32>().ok()?))]);
        let texts = [
            ("vendorId", "vendor_id"),
            ("family", "cpu family"),
            ("model", "model"),
            ("physicalId", "physical id"),
            ("coreId", "core id"),
            ("modelName", "model name"),
            ("microcode", "microcode"),
        ];
        for (name, key) in texts {
            cpu.extend(one.get(key).map(|text| (name.to_string(), json!(text))));
        }
        cpu.extend(number("stepping").map(|stepping| ("stepping".to_string(), json!(stepping as i64))));
        cpu.extend(number("cpu MHz").map(|mhz| ("mhz".to_string(), json!(mhz))));
        cpu.insert("cores".into(), json!(1));
        let flags = one.get("flags").or(one.get("Features")).copied().unwrap_or_default();
        cpu.insert("flags".into(), flags.split_whitespace().collect());
        Some(Value::Object(cpu))
    });
    cpus.collect()
}

fn host() -> Value {
    let line = |path: &str| system_file(path).trim().to_string();
    let (hostname, kernel) = (line("/proc/sys/kernel/hostname"), line("/proc/sys/kernel/osrelease"));
    let uptime = Uptime::current().ok().map(|uptime| uptime.uptime_duration().as_secs());
    let release = system_file("/etc/os-release");
    let release: BTreeMap<&str, &str> = release.lines().filter_map(|line| line.split_once('=')).collect();
    let release_field = |key: &str| release.get(key).map_or("", |value| value.trim_matches('"'));
    let processes = all_processes().map_or(0, Iterator::count);
    json!({
        "hostname": hostname, "uptime": uptime, "bootTime": boot_time_secs().ok(), "procs": processes,
        "os": std::env::consts::OS, "platform": release_field("ID"), "platformVersion": release_field("VERSION_ID"),
        "kernelVersion": kernel, "kernelArch": std::env::consts::ARCH,
    })
}

fn disk(path: &str) -> nix::Result<Value> {
    let disk = statvfs(path)?;
    let bytes = |blocks: u64| blocks * disk.fragment_size();
    let (free, used) = (bytes(disk.blocks_available()), bytes(disk.blocks() - disk.blocks_free()));
    let inodes_used = disk.files() - disk.files_free();
    Ok(json!({
        "path": path, "total": bytes(disk.blocks()), "free": free, "used": used,
        "usedPercent": percent(used, used + free), "inodesTotal": disk.files(), "inodesUsed": inodes_used,
        "inodesFree": disk.files_free(), "inodesUsedPercent": percent(inodes_used, disk.files()),
    }))
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 }
}

#[cfg(test)]
mod tests {
    use procfs::FromRead;

    use super::*;

    #[test]
    fn memory_is_reported_in_bytes() {
        let text = "MemTotal:        1000 kB\nMemFree:          100 kB\nMemAvailable:     600 kB\nBuffers:           50 kB\nCached:           300 kB\nSReclaimable:      50 kB\nHugePages_Total:       0\n";
        let others = "SwapCached Active Inactive SwapTotal SwapFree Dirty Writeback Mapped Slab Committed_AS VmallocTotal \
            VmallocUsed VmallocChunk";
        let others: String = others.split(' ').map(|key| format!("{key}: 0 kB\n")).collect();
        let memory = memory(&Meminfo::from_read((others + text).as_bytes()).unwrap());
        let wanted = json!([1_024_000, 614_400, 512_000, 50.0, 358_400]);
        let found = ["total", "available", "used", "usedPercent", "cached"].map(|key| memory[key].clone());
        assert_eq!(json!(found), wanted);
    }

    #[test]
    fn processors_have_only_the_fields_that_the_kernel_reports() {
        let text = "processor\t: 0\nvendor_id\t: GenuineIntel\ncpu family\t: 6\nmodel name\t: Some CPU\nstepping\t: 4\ncpu MHz\t\t: 2000.5\nflags\t\t: fpu vme\n\nprocessor\t: 1\nFeatures\t: fp asimd\n\nHardware\t: board\n";
        let wanted = json!([
            {"cpu": 0, "vendorId": "GenuineIntel", "family": "6", "modelName": "Some CPU", "stepping": 4, "mhz": 2000.5,
             "cores": 1, "flags": ["fpu", "vme"]},
            {"cpu": 1, "cores": 1, "flags": ["fp", "asimd"]},
        ]);
        assert_eq!(cpus(&CpuInfo::from_read(text.as_bytes()).unwrap()), wanted);
    }
}
