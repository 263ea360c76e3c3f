//! A slab whose keys are never reused, so that a stale event cannot reach a newer entry.

/// The key of an entry: 31 bits of number and 32 of generation, so that one bit is left for the caller's purposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Key {
    number: u32,
    generation: u32,
}

/// Maximum number of entries, limited by the bits of a key.
const ENTRIES_MAX: usize = 1 << 30;

impl Key {
    /// The key as a number below 2⁶².
    pub(super) fn to_bits(self) -> u64 {
        u64::from(self.generation & 0x7fff_ffff) << 31 | u64::from(self.number)
    }

    pub(super) fn from_bits(bits: u64) -> Self {
        Self { number: (bits & 0x7fff_ffff) as u32, generation: (bits >> 31) as u32 & 0x7fff_ffff }
    }
}

/// The table.
#[derive(Debug)]
pub(super) struct Slots<T> {
    entries: Vec<(u32, Option<T>)>,
    free: Vec<u32>,
}

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Self { entries: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slots<T> {
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    /// Puts an entry in. `None` if there is no room.
    pub(super) fn insert(&mut self, value: T) -> Option<Key> {
        if let Some(number) = self.free.pop() {
            let (generation, entry) = &mut self.entries[number as usize];
            *entry = Some(value);
            return Some(Key { number, generation: *generation });
        }
        let number = u32::try_from(self.entries.len()).ok().filter(|n| (*n as usize) < ENTRIES_MAX)?;
        self.entries.push((0, Some(value)));
        Some(Key { number, generation: 0 })
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        let (generation, entry) = self.entries.get_mut(key.number as usize)?;
        entry.as_mut().filter(|_| *generation == key.generation)
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<T> {
        self.get_mut(key)?;
        let (generation, entry) = &mut self.entries[key.number as usize];
        *generation = (*generation + 1) & 0x7fff_ffff;
        self.free.push(key.number);
        entry.take()
    }

    /// All entries with their keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Key, &T)> {
        (0..).zip(&self.entries).filter_map(|(number, (generation, entry))| {
            Some((Key { number, generation: *generation }, entry.as_ref()?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_key_does_not_access_a_reused_slot() {
        let mut slots = Slots::default();
        let first = slots.insert('a').unwrap();
        assert_eq!(slots.remove(first), Some('a'));
        let second = slots.insert('b').unwrap();
        assert_eq!(slots.get_mut(first), None);
        assert_eq!(slots.remove(first), None);
        assert_eq!(slots.get_mut(Key::from_bits(second.to_bits())), Some(&mut 'b'));
        assert_eq!(slots.iter().map(|(key, value)| (key, *value)).collect::<Vec<_>>(), [(second, 'b')]);
        assert_eq!(slots.len(), 1);
    }
}
