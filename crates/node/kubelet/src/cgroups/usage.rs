//! What a cgroup uses, from its files on cgroup v1 or v2. Each file is read and parsed once.

/// A figure of a cgroup. Times are in nanoseconds, and sizes in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stat {
    Cpu,
    CpuUser,
    CpuSystem,
    Periods,
    ThrottledPeriods,
    Throttled,
    BurstPeriods,
    Burst,
    /// Memory in use, with page cache.
    Memory,
    /// That without inactive page cache.
    WorkingSet,
    Rss,
    Cache,
    MappedFile,
    ActiveFile,
    InactiveFile,
    Swap,
    KernelMemory,
    MemoryPeak,
    /// How often memory usage reached the limit.
    LimitHits,
    PageFaults,
    MajorPageFaults,
    OomKills,
    Threads,
    /// This and the next two are 0 if there is no limit.
    ThreadsMax,
    /// On cgroup v1, of memory and swap together.
    SwapLimit,
    MemoryReservation,
    CpuWaiting,
    CpuStalled,
    MemoryWaiting,
    MemoryStalled,
    IoWaiting,
    IoStalled,
}

const STATS: usize = Stat::IoStalled as usize + 1;

/// How much is read. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Detail {
    /// CPU time, memory usage, and what the same files have.
    Basic,
    /// Swap too.
    Swap,
    /// Everything.
    Full,
}

/// The figures of a cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    stats: [Option<u64>; STATS],
    /// The block devices that the cgroup has used.
    pub(crate) block_io: Vec<BlockIo>,
}

/// The I/O of a cgroup on one block device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockIo {
    /// `MAJOR:MINOR`.
    pub(crate) device: String,
    pub(crate) reads: u64,
    pub(crate) read_bytes: u64,
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
    /// The figures of [`IO_COSTS`], which the kernel has for a device with the `io.cost` controller.
    pub(crate) costs: [Option<u64>; 4],
}

/// The keys in `io.stat` of the used, waiting, indebted and delayed time.
const IO_COSTS: [&str; 4] = ["cost.usage=", "cost.wait=", "cost.indebt=", "cost.indelay="];

/// The files of one cgroup.
pub(super) trait Files {
    /// The current content of a file; `None` if it does not exist.
    fn text(&mut self, name: &'static str) -> Option<&str>;
}

/// The first word of a line (empty for a line that is one number), the figure that ends the line, and the factor that
/// gives its unit.
type Line = (&'static str, Stat, u64);
/// A file, the level from which it is read, and its lines.
type Source = (&'static str, Detail, &'static [Line]);

const MICROSECOND: u64 = 1000;
/// A unit of `USER_HZ`.
const TICK: u64 = 10_000_000;

/// cgroup v1 shows no limit as a number above this.
const LIMIT_MAX: u64 = 1 << 62;

const V1: &[Source] = &[
    ("memory.usage_in_bytes", Detail::Basic, &[("", Stat::Memory, 1)]),
    ("cpuacct.usage", Detail::Basic, &[("", Stat::Cpu, 1)]),
    (
        "memory.stat",
        Detail::Basic,
        &[
            ("total_cache", Stat::Cache, 1),
            ("total_rss", Stat::Rss, 1),
            ("total_mapped_file", Stat::MappedFile, 1),
            ("total_swap", Stat::Swap, 1),
            ("total_pgfault", Stat::PageFaults, 1),
            ("total_pgmajfault", Stat::MajorPageFaults, 1),
            ("total_inactive_file", Stat::InactiveFile, 1),
            ("total_active_file", Stat::ActiveFile, 1),
        ],
    ),
    ("cpuacct.stat", Detail::Full, &[("user", Stat::CpuUser, TICK), ("system", Stat::CpuSystem, TICK)]),
    (
        "cpu.stat",
        Detail::Full,
        &[
            ("nr_periods", Stat::Periods, 1),
            ("nr_throttled", Stat::ThrottledPeriods, 1),
            ("throttled_time", Stat::Throttled, 1),
            ("nr_bursts", Stat::BurstPeriods, 1),
            ("burst_time", Stat::Burst, 1),
        ],
    ),
    ("memory.max_usage_in_bytes", Detail::Full, &[("", Stat::MemoryPeak, 1)]),
    ("memory.failcnt", Detail::Full, &[("", Stat::LimitHits, 1)]),
    ("memory.oom_control", Detail::Full, &[("oom_kill", Stat::OomKills, 1)]),
    ("memory.kmem.usage_in_bytes", Detail::Full, &[("", Stat::KernelMemory, 1)]),
    ("memory.memsw.limit_in_bytes", Detail::Full, &[("", Stat::SwapLimit, 1)]),
    ("memory.soft_limit_in_bytes", Detail::Full, &[("", Stat::MemoryReservation, 1)]),
    ("pids.current", Detail::Full, &[("", Stat::Threads, 1)]),
    ("pids.max", Detail::Full, &[("", Stat::ThreadsMax, 1)]),
];

const V2: &[Source] = &[
    ("memory.current", Detail::Basic, &[("", Stat::Memory, 1)]),
    (
        "cpu.stat",
        Detail::Basic,
        &[
            ("usage_usec", Stat::Cpu, MICROSECOND),
            ("user_usec", Stat::CpuUser, MICROSECOND),
            ("system_usec", Stat::CpuSystem, MICROSECOND),
            ("nr_periods", Stat::Periods, 1),
            ("nr_throttled", Stat::ThrottledPeriods, 1),
            ("throttled_usec", Stat::Throttled, MICROSECOND),
            ("nr_bursts", Stat::BurstPeriods, 1),
            ("burst_usec", Stat::Burst, MICROSECOND),
        ],
    ),
    (
        "memory.stat",
        Detail::Basic,
        &[
            ("anon", Stat::Rss, 1),
            ("file", Stat::Cache, 1),
            ("kernel", Stat::KernelMemory, 1),
            ("file_mapped", Stat::MappedFile, 1),
            ("inactive_file", Stat::InactiveFile, 1),
            ("active_file", Stat::ActiveFile, 1),
            ("pgfault", Stat::PageFaults, 1),
            ("pgmajfault", Stat::MajorPageFaults, 1),
        ],
    ),
    ("memory.swap.current", Detail::Swap, &[("", Stat::Swap, 1)]),
    ("memory.peak", Detail::Full, &[("", Stat::MemoryPeak, 1)]),
    ("memory.events", Detail::Full, &[("max", Stat::LimitHits, 1), ("oom_kill", Stat::OomKills, 1)]),
    ("pids.current", Detail::Full, &[("", Stat::Threads, 1)]),
    ("pids.max", Detail::Full, &[("", Stat::ThreadsMax, 1)]),
    ("memory.swap.max", Detail::Full, &[("", Stat::SwapLimit, 1)]),
    ("memory.min", Detail::Full, &[("", Stat::MemoryReservation, 1)]),
    (
        "cpu.pressure",
        Detail::Full,
        &[("some", Stat::CpuWaiting, MICROSECOND), ("full", Stat::CpuStalled, MICROSECOND)],
    ),
    (
        "memory.pressure",
        Detail::Full,
        &[("some", Stat::MemoryWaiting, MICROSECOND), ("full", Stat::MemoryStalled, MICROSECOND)],
    ),
    (
        "io.pressure",
        Detail::Full,
        &[("some", Stat::IoWaiting, MICROSECOND), ("full", Stat::IoStalled, MICROSECOND)],
    ),
];

impl Usage {
    /// `None` if the kernel does not have the figure, or it was not read.
    pub(crate) fn get(&self, stat: Stat) -> Option<u64> {
        self.stats[stat as usize]
    }

    /// Sets a figure.
    pub(crate) fn set(&mut self, stat: Stat, value: Option<u64>) {
        self.stats[stat as usize] = value;
    }

    /// `None` if the cgroup does not exist, or does not account for CPU time and memory.
    pub(super) fn read(files: &mut dyn Files, is_v2: bool, detail: Detail) -> Option<Self> {
        let mut usage = Self::default();
        let sources = if is_v2 { V2 } else { V1 };
        for (name, _, lines) in sources.iter().filter(|(_, level, _)| *level <= detail) {
            usage.parse(files.text(name).unwrap_or_default(), lines);
            // It comes first, so nothing else is tried for a cgroup that is gone.
            usage.get(Stat::Memory)?;
        }
        usage.get(Stat::Cpu)?;
        let working_set = usage.get(Stat::Memory)?.saturating_sub(usage.get(Stat::InactiveFile).unwrap_or(0));
        usage.set(Stat::WorkingSet, Some(working_set));
        if detail == Detail::Full {
            usage.block_io = if is_v2 { block_io_v2(files) } else { block_io_v1(files) };
        }
        Some(usage)
    }

    /// Adds the pressure of the whole machine. `read` gives the content of a file in `/proc/pressure`.
    pub(crate) fn add_host_pressure(&mut self, read: impl Fn(&str) -> String) {
        for (name, _, lines) in V2 {
            if let Some(resource) = name.strip_suffix(".pressure") {
                self.parse(&read(resource), lines);
            }
        }
    }

    fn parse(&mut self, text: &str, wanted: &[Line]) {
        for line in text.lines() {
            let (key, rest) = line.split_once(' ').unwrap_or(("", line));
            let Some((_, stat, factor)) = wanted.iter().find(|(name, ..)| *name == key) else { continue };
            // A pressure line ends with `total=N`.
            let number = rest.rsplit_once('=').map_or(rest, |(_, total)| total);
            let value = number.parse::<u64>().ok().map(|number| number.saturating_mul(*factor));
            let is_limit = matches!(stat, Stat::ThreadsMax | Stat::SwapLimit | Stat::MemoryReservation);
            let is_unlimited = is_limit && (number == "max" || value > Some(LIMIT_MAX));
            self.set(*stat, if is_unlimited { Some(0) } else { value });
        }
    }
}

/// Parses lines such as `8:0 rbytes=1 wbytes=2 rios=3 wios=4`.
fn block_io_v2(files: &mut dyn Files) -> Vec<BlockIo> {
    let device = |line: &str| {
        let (device, pairs) = line.split_once(' ')?;
        let value = |name: &str| pairs.split(' ').find_map(|pair| pair.strip_prefix(name)?.parse().ok());
        Some(BlockIo {
            device: device.to_owned(),
            reads: value("rios=")?,
            read_bytes: value("rbytes=")?,
            writes: value("wios=")?,
            written_bytes: value("wbytes=")?,
            costs: IO_COSTS.map(|name| value(name).map(|micros: u64| micros.saturating_mul(MICROSECOND))),
        })
    };
    files.text("io.stat").unwrap_or_default().lines().filter_map(device).collect()
}

/// Parses two files with lines such as `8:0 Read 1`.
fn block_io_v1(files: &mut dyn Files) -> Vec<BlockIo> {
    let mut found: Vec<BlockIo> = Vec::new();
    for (name, is_bytes) in
        [("blkio.throttle.io_serviced_recursive", false), ("blkio.throttle.io_service_bytes_recursive", true)]
    {
        for line in files.text(name).unwrap_or_default().lines() {
            let mut words = line.split(' ');
            let (Some(device), Some(operation @ ("Read" | "Write")), Some(Ok(value))) =
                (words.next(), words.next(), words.next().map(str::parse))
            else {
                continue;
            };
            let index = found.iter().position(|io| io.device == device).unwrap_or_else(|| {
                found.push(BlockIo { device: device.to_owned(), ..BlockIo::default() });
                found.len() - 1
            });
            let io = &mut found[index];
            match (operation == "Read", is_bytes) {
                (true, false) => io.reads = value,
                (true, true) => io.read_bytes = value,
                (false, false) => io.writes = value,
                (false, true) => io.written_bytes = value,
            }
        }
        if found.is_empty() {
            break;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Contents(&'static [(&'static str, &'static str)]);

    impl Files for Contents {
        fn text(&mut self, name: &'static str) -> Option<&str> {
            self.0.iter().find(|(file, _)| *file == name).map(|(_, text)| *text)
        }
    }

    const OF_V1: Contents = Contents(&[
        (
            "cpu.stat",
            "nr_periods 9\nnr_throttled 4\nthrottled_time 2500000000\nnr_bursts 2\nburst_time 3000\n",
        ),
        ("cpuacct.stat", "user 510\nsystem 320\n"),
        ("cpuacct.usage", "8300000000\n"),
        ("memory.usage_in_bytes", "8000\n"),
        (
            "memory.stat",
            "cache 1\nrss 1\ntotal_cache 5000\ntotal_rss 2000\ntotal_rss_huge 1\ntotal_mapped_file 400\n\
             total_swap 300\ntotal_pgfault 60\ntotal_pgmajfault 5\ntotal_inactive_file 1000\ntotal_active_file 4000\n",
        ),
        ("memory.failcnt", "7\n"),
        ("memory.kmem.usage_in_bytes", "70\n"),
        ("memory.memsw.limit_in_bytes", "9223372036854771712\n"),
        ("memory.soft_limit_in_bytes", "4096\n"),
        ("pids.max", "max\n"),
        ("memory.max_usage_in_bytes", "9000\n"),
        ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"),
        ("pids.current", "6\n"),
        ("blkio.throttle.io_serviced_recursive", "8:0 Read 3\n8:0 Write 4\n8:0 Total 7\nTotal 7\n"),
        ("blkio.throttle.io_service_bytes_recursive", "8:0 Read 10\n8:0 Write 20\nTotal 30\n"),
    ]);

    const OF_V2: Contents = Contents(&[
        (
            "cpu.stat",
            "usage_usec 8300000\nuser_usec 5100000\nsystem_usec 3200000\n\
             nr_periods 9\nnr_throttled 4\nthrottled_usec 2500000\nnr_bursts 2\nburst_usec 3\n",
        ),
        ("memory.current", "8000\n"),
        (
            "memory.stat",
            "anon 2000\nfile 5000\nfile_mapped 400\nanon_thp 1\ninactive_file 1000\nactive_file 4000\n\
             pgfault 60\npgmajfault 5\nkernel 70\nkernel_stack 1\n",
        ),
        ("memory.swap.current", "300\n"),
        ("memory.swap.max", "max\n"),
        ("memory.min", "4096\n"),
        ("pids.max", "max\n"),
        ("memory.events", "max 7\noom 2\noom_kill 1\n"),
        ("memory.peak", "9000\n"),
        ("pids.current", "6\n"),
        ("io.stat", "7:0 \n8:0 rbytes=10 wbytes=20 rios=3 wios=4 dbytes=0 dios=0\n"),
        ("io.pressure", "some avg10=1.50 avg60=0.25 avg300=0.00 total=77\nfull avg10=0.00 total=8\n"),
    ]);

    fn read(mut contents: Contents, is_v2: bool, detail: Detail) -> Option<Usage> {
        Usage::read(&mut contents, is_v2, detail)
    }

    #[test]
    fn both_cgroup_versions_give_the_same_figures() {
        let mut v1 = read(OF_V1, false, Detail::Full).unwrap();
        let times = [Stat::Cpu, Stat::CpuUser, Stat::Throttled].map(|stat| v1.get(stat));
        assert_eq!(times, [8_300_000_000, 5_100_000_000, 2_500_000_000].map(Some));
        assert_eq!((v1.get(Stat::WorkingSet), v1.get(Stat::Rss)), (Some(7000), Some(2000)));
        let io = BlockIo {
            device: "8:0".into(),
            reads: 3,
            read_bytes: 10,
            writes: 4,
            written_bytes: 20,
            costs: [None; 4],
        };
        assert_eq!(v1.block_io, [io]);
        assert!(v1.stats[..Stat::CpuWaiting as usize].iter().all(Option::is_some), "{v1:?}");

        // Only cgroup v2 has pressure.
        v1.set(Stat::IoWaiting, Some(77_000));
        v1.set(Stat::IoStalled, Some(8000));
        assert_eq!(read(OF_V2, true, Detail::Full), Some(v1));
    }

    #[test]
    fn io_costs_and_the_pressure_of_the_host_are_in_nanoseconds() {
        let stat = "8:0 rbytes=1 wbytes=2 rios=3 wios=4 cost.usage=5 cost.wait=6\n";
        let mut files = Contents(Vec::leak(vec![("io.stat", stat)]));
        assert_eq!(block_io_v2(&mut files)[0].costs, [Some(5000), Some(6000), None, None]);
        let mut usage = Usage::default();
        usage.add_host_pressure(|name| {
            if name == "io" { "some avg10=0.00 total=7\n".into() } else { String::new() }
        });
        assert_eq!([Stat::IoWaiting, Stat::CpuWaiting].map(|stat| usage.get(stat)), [Some(7000), None]);
    }

    #[test]
    fn detail_level_omits_the_stats_of_higher_levels() {
        let of = |detail| read(OF_V2, true, detail).map(|u| (u.get(Stat::Swap), u.get(Stat::Threads)));
        assert_eq!([Detail::Basic, Detail::Swap].map(of), [Some((None, None)), Some((Some(300), None))]);
    }

    #[test]
    fn a_cgroup_without_the_memory_controller_has_no_usage() {
        assert_eq!(read(Contents(&[("cpu.stat", "usage_usec 1\n")]), true, Detail::Full), None);
    }
}
