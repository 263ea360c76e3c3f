//! Registers many indexes and handlers with one pass over each store, instead of one for each of them.
//!
//! A pass over a large store decodes all of its objects. A controller manager that becomes leader adds dozens of indexes
//! and handlers to a filled store of pods, and that many passes would take longer than its lease lasts.

use std::any::Any;
use std::cell::RefCell;

use isopod_api::kind::ApiObject;

use super::{Handler, Informer};
use crate::store::NewIndex;

thread_local! {
    /// The registrations of the open batch, in the order in which their informers were first used.
    static BATCH: RefCell<Option<Vec<Box<dyn Deferred>>>> = const { RefCell::new(None) };
}

/// The indexes and handlers for one informer.
pub(super) struct Registrations<K> {
    informer: Informer<K>,
    pub(super) indexes: Vec<NewIndex>,
    pub(super) handlers: Vec<Handler<K>>,
}

trait Deferred: Any {
    fn declare_indexes(&mut self);
    fn replay(&mut self);
}

impl<K: ApiObject> Deferred for Registrations<K> {
    fn declare_indexes(&mut self) {
        self.informer.0.store.declare_indexes(std::mem::take(&mut self.indexes));
    }

    fn replay(&mut self) {
        self.informer.replay(std::mem::take(&mut self.handlers));
    }
}

/// Runs `register`, whose calls of [`Informer::add_index`] and [`Informer::on_change`] take effect when it returns:
/// informer by informer, as if each listed its objects now. Other threads are not affected.
pub fn batch<T>(register: impl FnOnce() -> T) -> T {
    /// Ends the batch also if `register` panics, since the thread goes on to run other tasks.
    struct Open(Option<Vec<Box<dyn Deferred>>>);
    impl Drop for Open {
        fn drop(&mut self) {
            BATCH.set(self.0.take());
        }
    }
    let open = Open(BATCH.replace(Some(Vec::new())));
    let result = register();
    let mut deferred = BATCH.take().unwrap_or_default();
    deferred.iter_mut().for_each(|informer| informer.declare_indexes());
    deferred.iter_mut().for_each(|informer| informer.replay());
    drop(open);
    result
}

impl<K: ApiObject> Informer<K> {
    /// Adds to the open batch of this thread. Without one, the registration takes effect at once.
    pub(super) fn register(&self, add: impl FnOnce(&mut Registrations<K>)) {
        let mut new = Registrations { informer: self.clone(), indexes: Vec::new(), handlers: Vec::new() };
        add(&mut new);
        let immediate = BATCH.with_borrow_mut(|batch| {
            let Some(batch) = batch else { return Some(new) };
            let mut of_kind = batch
                .iter_mut()
                .filter_map(|known| (&mut **known as &mut dyn Any).downcast_mut::<Registrations<K>>());
            match of_kind.find(|known| std::sync::Arc::ptr_eq(&known.informer.0, &self.0)) {
                Some(known) => {
                    known.indexes.append(&mut new.indexes);
                    known.handlers.append(&mut new.handlers);
                }
                None => batch.push(Box::new(new)),
            }
            None
        });
        if let Some(mut new) = immediate {
            new.declare_indexes();
            new.replay();
        }
    }
}
