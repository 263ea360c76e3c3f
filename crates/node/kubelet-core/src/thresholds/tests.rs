//! Cases as in upstream's tests of its eviction manager.

use super::*;

const GI: i64 = 1 << 30;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1000 + seconds).unwrap()
}

fn memory(available: i64) -> Observations {
    [(Signal::MemoryAvailable, Observation { available, capacity: 4 * GI })].into()
}

fn pairs(text: &str) -> Vec<(String, String)> {
    let pair = |word: &str| word.split_once('=').map(|(a, b)| (a.to_owned(), b.to_owned())).unwrap();
    text.split_whitespace().map(pair).collect()
}

fn read(hard: &str, soft: &str, grace: &str, reclaim: &str) -> Result<Vec<Threshold>, ParseError> {
    let seconds = |text: &str| text.parse::<i64>().map(|s| s * 1000);
    parse(&pairs(hard), &pairs(soft), &pairs(grace), &pairs(reclaim), seconds)
}

#[test]
fn soft_threshold_waits_for_its_grace_period_and_hard_does_not() {
    let thresholds =
        read("memory.available=1Gi", "memory.available=2Gi", "memory.available=120", "").unwrap();
    let mut watch = Watch::default();
    let mut look = |available: i64, seconds: i64| {
        let hold = SignedDuration::from_secs(300);
        let verdict = watch.look(&thresholds, &memory(available), hold, at(seconds));
        (verdict.pressure.memory, verdict.due.iter().map(Threshold::is_hard).collect::<Vec<_>>())
    };
    assert_eq!(look(3 * GI, 0), (false, vec![]));
    assert_eq!(look(GI + 1, 60), (true, vec![]), "pressure is reported during the grace period");
    assert_eq!(look(GI + 1, 180), (true, vec![false]));
    assert_eq!(look(GI - 1, 190), (true, vec![true, false]));
    assert_eq!(look(3 * GI, 200), (true, vec![]), "the condition stays for a while");
    assert_eq!(look(3 * GI, 489), (true, vec![]));
    assert_eq!(look(3 * GI, 490), (false, vec![]));
    // The grace period restarts.
    assert_eq!(look(GI + 1, 500), (true, vec![]));
}

#[test]
fn eviction_continues_until_the_minimum_reclaim_is_met() {
    let thresholds = read("memory.available=1Gi", "", "", "memory.available=500Mi").unwrap();
    let mut watch = Watch::default();
    let mut due = |available: i64, seconds: i64| {
        watch.look(&thresholds, &memory(available), SignedDuration::ZERO, at(seconds)).due.len()
    };
    assert_eq!(due(GI + 1, 0), 0, "what was never short needs no more than the limit");
    assert_eq!(due(GI - 1, 10), 1);
    assert_eq!(due(GI + 1, 20), 1);
    assert_eq!(due(GI + (500 << 20), 30), 0);
    assert_eq!(due(GI + 1, 40), 0);
    assert!(!relieved(&thresholds, &memory(GI + 1)) && relieved(&thresholds, &memory(2 * GI)));
}

#[test]
fn memory_threshold_ranks_before_disk_and_pid_thresholds() {
    let thresholds = read("nodefs.available=10% pid.available=5% memory.available=10%", "", "", "").unwrap();
    let short = Observation { available: 1, capacity: 1000 };
    let seen = SIGNALS.into_iter().map(|(signal, ..)| (signal, short)).collect();
    let verdict = Watch::default().look(&thresholds, &seen, SignedDuration::ZERO, at(0));
    let names: Vec<_> = verdict.due.iter().map(|t| t.signal.name()).collect();
    assert_eq!(names, ["memory.available", "nodefs.available", "pid.available"]);
    let p = verdict.pressure;
    assert!(p.memory && p.disk && p.pids);
    // A signal that could not be measured meets no threshold.
    assert!(Watch::default().look(&thresholds, &memory(GI), SignedDuration::ZERO, at(0)).due.is_empty());
}

#[test]
fn thresholds_parse_and_invalid_ones_are_refused() {
    assert_eq!(
        read("nodefs.available=0% imagefs.available=100% containerfs.available=1%", "", "", "").unwrap(),
        []
    );
    let hard = Threshold::hard(Signal::NodefsAvailable, Value::Percent(7.5));
    assert_eq!(read("nodefs.available=7.5%", "", "", "").unwrap(), [hard]);
    assert_eq!(
        (hard.value.to_string(), Value::QuantityString(100 << 20).to_string()),
        ("7.5%".into(), "100Mi".into())
    );
    assert_eq!(with_allocatable(vec![hard]).len(), 1);
    assert_eq!(with_allocatable(read("memory.available=1Gi", "", "", "").unwrap()).len(), 2);
    for (parsed, want) in [
        (read("cpu.available=1%", "", "", ""), "unsupported eviction signal cpu.available"),
        (
            read("memory.available=101%", "", "", ""),
            "eviction percentage threshold memory.available must be <= 100%: 101%",
        ),
        (read("memory.available=-1", "", "", ""), "eviction threshold memory.available must be positive: -1"),
        (
            read("", "memory.available=1Gi", "", ""),
            "grace period must be specified for the soft eviction threshold memory.available",
        ),
        (
            read("", "", "memory.available=-5", ""),
            "invalid eviction grace period specified: -5, must be a positive value",
        ),
    ] {
        assert_eq!(parsed.unwrap_err().to_string(), want);
    }
}
