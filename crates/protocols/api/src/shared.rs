//! How the API server and a client in its process pass objects to each other, without writing them as text.
//!
//! The client attaches a [`SharedQueue`] to a list or watch request as an extension, which no request from the network
//! can have. The request passes all layers of the API server as any other does. The API server may then put an object
//! into the queue instead of the response:
//! - a list has `"items":[]`, and the queue has the items;
//! - a watch has the line [`MARKER`] for each added or modified object in the queue.
//!
//! The response is still read chunk by chunk, so the queue holds no more than a page or a chunk.
//!
//! A write has its object in a [`RequestObject`] instead of its body, and a [`ResponseSlot`] for the result.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::Value;
use crate::codec::proto::Message;

/// The line of a watch that stands for the next object in the queue.
pub const MARKER: &[u8] = b"+\n";

/// One version of an object in the API server's watch cache.
pub trait CachedVersion: Debug + Send + Sync {
    /// Its resource version.
    fn revision(&self) -> i64;
    /// The encoding that the cache has ready, which may have to be unpacked.
    fn encoding(&self) -> CachedEncoding;
}

/// An object with its resource version and its `managedFields`.
#[derive(Clone, Debug)]
pub enum CachedEncoding {
    /// For the kinds that are stored as JSON.
    Json(Bytes),
    /// For the others.
    Protobuf(Message),
}

/// An object that the API server shares.
#[derive(Clone, Debug)]
pub struct SharedObject {
    /// What a client keeps, instead of a text of its own, to decode the object again.
    pub cached: Arc<dyn CachedVersion>,
    /// The object without `managedFields`, if the API server still had it decoded.
    pub value: Option<Value>,
}

/// The queue of one request.
#[derive(Clone, Debug, Default)]
pub struct SharedQueue(Arc<Mutex<VecDeque<SharedObject>>>);

impl SharedQueue {
    fn queue(&self) -> MutexGuard<'_, VecDeque<SharedObject>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends an object.
    pub fn push(&self, object: SharedObject) {
        self.queue().push_back(object);
    }

    /// Takes the oldest object.
    pub fn pop(&self) -> Option<SharedObject> {
        self.queue().pop_front()
    }
}

/// The object of a create or update, in place of a JSON body. The API server treats it as it would treat its text.
#[derive(Clone, Debug)]
pub struct RequestObject(pub Value);

/// Where the API server may put the object of a successful response, whose body is then empty.
#[derive(Clone, Debug, Default)]
pub struct ResponseSlot(Arc<Mutex<Option<Value>>>);

impl ResponseSlot {
    /// Stores the object.
    pub fn put(&self, object: Value) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(object);
    }

    /// Takes the object, unless the response has it as text.
    pub fn take(&self) -> Option<Value> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Replaces the objects inside `value` that equal those at the same place in `base` with clones of these, so that both
/// use the same memory. Mutable access copies an object even if nothing is then changed, as in most of defaulting.
pub fn share_equal_parts(value: &mut Value, base: &Value) {
    match (value, base) {
        (Value::Object(fields), Value::Object(base)) if *fields == *base => *fields = base.clone(),
        (Value::Object(fields), Value::Object(base)) => {
            for (name, field) in fields.iter_mut().filter(|(_, field)| field.is_object() || field.is_array())
            {
                share_equal_parts(field, &base[name.as_str()]);
            }
        }
        (Value::Array(items), Value::Array(base)) => {
            items.iter_mut().zip(base).for_each(|(item, base)| share_equal_parts(item, base));
        }
        _ => {}
    }
}
