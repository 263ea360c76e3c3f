//! Appends after a pause, which write only their sectors, on a simulated disk.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::Entry;

use super::{AppendError, Item, Meta, Wal, WalOptions, read_all};
use crate::storage::{Fault, SimStorage, Storage};

const OPTIONS: WalOptions = WalOptions { segment_bytes: 128 << 10, fsync: true, reserve_bytes: 0 };

fn create(disk: &SimStorage) -> Wal {
    Wal::create(Arc::new(disk.clone()), OPTIONS, Meta { first_index: 1, ..Meta::default() }).unwrap()
}

fn append(wal: &mut Wal, index: usize, data: &[u8]) -> Result<(), AppendError> {
    let entry = Entry { index: index as u64, term: 1, data: data.to_vec().into(), ..Entry::default() };
    wal.append(&[entry], None)
}

#[test]
fn only_an_append_three_seconds_after_the_last_writes_a_single_sector() {
    let disk = SimStorage::new(0);
    let (mut wal, mut writes) = (create(&disk), Vec::new());
    for (index, pause_millis) in (1..).zip([0, 2999, 2999, 3000, 0]) {
        disk.pause(Duration::from_millis(pause_millis));
        let before = disk.written();
        append(&mut wal, index, b"lease").unwrap();
        writes.push(disk.written() - before);
    }
    assert_eq!(writes, [65_536, 4096, 4096, 512, 4096]);
}

#[test]
fn a_power_loss_among_writes_of_sectors_and_blocks_loses_no_acknowledged_entry() {
    for seed in 0..50 {
        let disk = SimStorage::new(seed);
        let storage: Arc<dyn Storage> = Arc::new(disk.clone());
        let (mut wal, mut expected) = (create(&disk), Vec::<Vec<u8>>::new());
        for _ in 0..6 {
            disk.set_fault(Some(Fault::Dies { after: disk.random(30) }));
            let unacknowledged = loop {
                disk.pause(Duration::from_secs(disk.random(10) as u64));
                let data = vec![1 + disk.random(255) as u8; 1 + disk.random(2000)];
                if append(&mut wal, expected.len() + 1, &data).is_err() {
                    break data;
                }
                expected.push(data);
            };
            disk.crash();
            let mut read = Vec::new();
            let scan = read_all::<Infallible>(&storage, &mut |item| {
                if let Item::Entry(entry, _) = item {
                    read.push(entry.data.to_vec());
                }
                Ok(())
            });
            let scan = scan.unwrap_or_else(|error| panic!("seed {seed}: {error}")).unwrap();
            if read.len() > expected.len() {
                expected.push(unacknowledged);
            }
            assert!(read == expected, "seed {seed}: {} entries of {}", read.len(), expected.len());
            wal = Wal::resume(storage.clone(), OPTIONS, scan).unwrap();
        }
    }
}
