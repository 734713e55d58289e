//! The process-level metrics of a member or a proxy: CPU time, memory and file descriptors. Most come from the
//! `prometheus` crate's `ProcessCollector`, and this module adds those that etcd exports in addition.

use prometheus::{
    Counter, IntGauge,
    core::{Collector, Desc},
    process_collector::ProcessCollector,
    proto::MetricFamily,
};
use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};

use super::{Builder, families};

families! {
    /// The process gauges that etcd exports, and that the `prometheus` crate's `ProcessCollector` lacks.
    Gauges {
        virtual_memory_max: IntGauge = gauge("process_virtual_memory_max_bytes", "The limit of address space.");
        fd_used: IntGauge = gauge("os_fd_used", "Open file descriptors.");
        fd_limit: IntGauge = gauge("os_fd_limit", "The limit of open file descriptors.");
    }
}

/// The name of the CPU time metric. Kontiki measures it itself, because the `prometheus` crate reports whole seconds,
/// which is too coarse for a rate over a short window.
const CPU_SECONDS: &str = "process_cpu_seconds_total";

pub(super) struct Process {
    gauges: Gauges,
    cpu_seconds: Counter,
}

impl Process {
    pub(super) fn new(builder: &Builder<'_>) -> Self {
        let collector = Box::new(WithoutCpu(ProcessCollector::for_self()));
        builder.0.register(collector).expect("a process metric is registered twice");
        builder.add(Ok(crate::server::limits::REACHED.clone()));
        let cpu_seconds = builder.add(Counter::new(CPU_SECONDS, "Seconds of CPU time, user and system."));
        Self { gauges: Gauges::new(builder), cpu_seconds }
    }

    /// Updates the metrics of CPU time, open file descriptors and resource limits from the OS. A value that can't be
    /// read keeps its previous value.
    pub(super) fn refresh(&self) {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        let cpu = time.tv_sec as f64 + time.tv_nsec as f64 / 1e9;
        self.cpu_seconds.inc_by((cpu - self.cpu_seconds.get()).max(0.0));
        if let Ok(fds) = std::fs::read_dir("/proc/self/fd") {
            // One descriptor is open only to list this directory, and is not counted.
            self.gauges.fd_used.set((fds.count() as i64 - 1).max(0));
        }
        self.gauges.fd_limit.set(file_descriptor_limit());
        self.gauges.virtual_memory_max.set(getrlimit(Resource::As).current.map_or(-1, |max| max as i64));
    }
}

/// Wraps the `prometheus` crate's process collector to omit its [`CPU_SECONDS`] metric, which Kontiki measures more
/// precisely.
struct WithoutCpu(ProcessCollector);

impl Collector for WithoutCpu {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc().into_iter().filter(|desc| desc.fq_name != CPU_SECONDS).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.0.collect().into_iter().filter(|family| family.name() != CPU_SECONDS).collect()
    }
}

/// Returns the process's soft limit on open file descriptors, or -1 if there is no limit.
pub(crate) fn file_descriptor_limit() -> i64 {
    getrlimit(Resource::Nofile).current.map_or(-1, |max| max as i64)
}

#[cfg(test)]
mod tests {
    use prometheus::Registry;

    use super::{Builder, CPU_SECONDS, Process};

    #[test]
    fn each_metric_is_there_once_and_cpu_time_has_a_fraction() {
        let registry = Registry::new();
        Process::new(&Builder(&registry)).refresh();
        let page = String::from_utf8(super::super::page(&registry)).unwrap();
        let value = |name: &str| {
            let lines = page.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            let [value] = lines.collect::<Vec<_>>()[..] else { panic!("{name} is not there once: {page}") };
            value.parse::<f64>().unwrap()
        };
        assert!(value(CPU_SECONDS).fract() > 0.0);
        assert!(value("process_resident_memory_bytes") > 1e6);
        assert!(value("process_virtual_memory_bytes") > value("process_resident_memory_bytes"));
        assert!(value("process_start_time_seconds") > 1e9);
        assert!(value("process_threads") >= 1.0);
        assert!(value("process_open_fds") >= 1.0 && value("os_fd_used") >= 1.0);
        assert_eq!(value("process_max_fds"), value("os_fd_limit"));
    }
}
