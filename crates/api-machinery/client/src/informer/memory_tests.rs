//! Tests of large stores: their contents, and their memory for each pod.
//!
//! `unsafe` is needed to implement `GlobalAlloc`, which counts the bytes that each thread has allocated.

#![allow(unsafe_code, reason = "see the header")]

#[path = "../../../../protocols/api/testdata/delta/pods.rs"]
mod pods;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ops::Range;

use isopod_api::view::core::Pod;

use self::pods::running_pod;
use super::*;
use crate::list_watch::DECODED;
use crate::store::{BY_CONTROLLER_UID, LARGE_FROM, PACKED_FROM, controller_uid};

thread_local! {
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

// SAFETY: every call is forwarded to the system allocator, and the counter does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get().wrapping_add(layout.size()));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.set(ALLOCATED.get().wrapping_sub(layout.size()));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const REPLICAS: usize = 100;

fn document(number: usize) -> Document {
    Document::of(&running_pod(number / REPLICAS, number)).0
}

fn decoded(document: &Document) -> Pod {
    document.decode().unwrap()
}

fn expire_all(reflect: &mut Reflect<impl ApiObject>) {
    reflect.expire();
    reflect.expire();
}

fn add(reflect: &mut Reflect<impl ApiObject>, numbers: Range<usize>) {
    numbers.for_each(|number| reflect.take(&Event::Changed(document(number))).unwrap());
    expire_all(reflect);
}

#[test]
fn a_packed_pod_takes_less_than_a_kibibyte() {
    let mut reflect = Reflect::<Pod>::new();
    let mut bytes_per_pod = |numbers: Range<usize>| {
        let (before, count) = (ALLOCATED.get(), numbers.len());
        add(&mut reflect, numbers);
        ALLOCATED.get().wrapping_sub(before) / count
    };
    let (whole, packed) = (bytes_per_pod(0..PACKED_FROM), bytes_per_pod(PACKED_FROM..10 * LARGE_FROM));
    println!("informer, bytes per pod: {whole} decoded, {packed} packed");
    assert!(packed < 1024 && whole > 8 * packed, "{whole} decoded, {packed} packed");
}

#[test]
fn packed_objects_are_read_replaced_and_removed_unchanged() {
    let (mut reflect, count) = (Reflect::<Pod>::new(), LARGE_FROM + 2 * REPLICAS);
    let (informer, store) = (reflect.informer.clone(), reflect.informer.store());
    add(&mut reflect, 0..count);
    let mut expected: Vec<_> = (0..count).map(|number| Arc::new(decoded(&document(number)))).collect();
    let last = expected[count - 1].clone();
    let key = ObjectKey::of(&*last);
    expected.sort_by_key(|pod| ObjectKey::of(&**pod));
    assert!(store.list() == expected && store.list_namespace("default") == expected);

    let (in_use, unused) =
        (store.get(&key).unwrap(), store.get(&ObjectKey::of(&decoded(&document(count - 2)))));
    let unused = Arc::downgrade(&{ unused }.unwrap());
    expire_all(&mut reflect);
    assert!(Arc::ptr_eq(&in_use, &store.get(&key).unwrap()) && unused.upgrade().is_none());
    drop(in_use);

    store.add_index(BY_CONTROLLER_UID, controller_uid);
    let siblings = || store.by_index(BY_CONTROLLER_UID, &controller_uid(&*last)[0]).len();
    assert_eq!(siblings(), REPLICAS);
    let changes = Arc::new(Mutex::new(Vec::new()));
    let log = changes.clone();
    informer.on_change(move |change| {
        let old = if let Change::Updated { old, .. } = change { Some(Pod::clone(old)) } else { None };
        log.lock().push((old, Pod::clone(change.object())));
    });
    let take_changes = || std::mem::take(&mut *changes.lock());
    assert!(take_changes().iter().map(|(_, pod)| pod).eq(expected.iter().map(|pod| &**pod)));

    expire_all(&mut reflect);
    let orphan = document(count - 1).text().replace(r#""controller":true"#, r#""controller":false"#);
    let orphan = Document::of(&orphan).0;
    reflect.take(&Event::Changed(orphan.clone())).unwrap();
    assert_eq!(take_changes(), [(Some(Pod::clone(&last)), decoded(&orphan))]);
    assert_eq!(siblings(), REPLICAS - 1);

    expire_all(&mut reflect);
    informer.delete(&key, None);
    assert_eq!(take_changes(), [(None, decoded(&orphan))]);
    assert_eq!((store.len(), store.get(&key)), (count - 1, None));
}

#[tokio::test(start_paused = true)]
async fn only_a_large_store_drops_decoded_objects() {
    for (count, is_kept) in [(LARGE_FROM - 1, true), (LARGE_FROM, false)] {
        let mut reflect = Reflect::<Pod>::new();
        (0..count).for_each(|number| reflect.take(&Event::Changed(document(number))).unwrap());
        let store = reflect.informer.store();
        let pod = Arc::downgrade(&store.get(&ObjectKey::of(&decoded(&document(PACKED_FROM)))).unwrap());
        let silent = tower::service_fn(|_: http::Request<kube::client::Body>| {
            std::future::pending::<Result<http::Response<kube::client::Body>, std::convert::Infallible>>()
        });
        let watch =
            ListWatch::new(crate::Client::new(silent, "default"), "/api/v1/pods".into(), Default::default());
        let running = run(watch, Box::new(reflect), CachePosition::default(), CancellationToken::new());
        tokio::time::timeout(3 * EXPIRY_PERIOD, running).await.unwrap_err();
        assert_eq!((pod.upgrade().is_some(), store.len()), (is_kept, count));
    }
}

#[test]
fn a_batch_of_registrations_decodes_each_object_once_and_keeps_none() {
    let mut reflect = Reflect::<Pod>::new();
    add(&mut reflect, 0..LARGE_FROM);
    let (informer, calls) = (reflect.informer.clone(), Arc::new(Mutex::new([0; 10])));
    let before = ALLOCATED.get();
    DECODED.set(0);
    batch(|| {
        for number in 0..10 {
            let calls = calls.clone();
            informer.on_change(move |_| {
                let mut calls = calls.lock();
                calls[number] += 1;
                assert!(calls.is_sorted_by(|earlier, later| earlier >= later), "handlers run in order");
            });
            informer.add_index(&number.to_string(), |_| Vec::new());
            informer.add_index(BY_CONTROLLER_UID, controller_uid);
        }
    });
    assert_eq!((DECODED.get(), *calls.lock()), (LARGE_FROM - PACKED_FROM, [LARGE_FROM; 10]));
    assert!(ALLOCATED.get().wrapping_sub(before) < 200 * LARGE_FROM);
    let owner = controller_uid(&decoded(&document(LARGE_FROM - 1)));
    assert_eq!(informer.store().by_index(BY_CONTROLLER_UID, &owner[0]).len(), REPLICAS);
}

#[test]
fn an_index_that_another_batch_has_only_declared_is_filled_when_add_index_returns() {
    let mut reflect = Reflect::<Pod>::new();
    add(&mut reflect, 0..REPLICAS);
    let (informer, owner) = (reflect.informer.clone(), controller_uid(&decoded(&document(0))));
    informer.store().declare_indexes(vec![NewIndex::new(BY_CONTROLLER_UID, controller_uid::<Pod>)]);
    informer.add_index(BY_CONTROLLER_UID, controller_uid);
    assert_eq!(informer.store().by_index(BY_CONTROLLER_UID, &owner[0]).len(), REPLICAS);
}
