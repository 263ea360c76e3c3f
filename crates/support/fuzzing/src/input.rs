//! Interprets fuzzer input as instructions.

/// The remaining input. Once it is exhausted, all values are zero or empty.
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Input<'a> {
        Input(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    /// True in one of `of` cases; false once the input is exhausted.
    pub fn chance(&mut self, of: u8) -> bool {
        !self.is_empty() && self.byte() % of == of - 1
    }

    pub fn below(&mut self, count: usize) -> usize {
        usize::from(self.byte()) % count
    }

    pub fn position(&mut self) -> usize {
        usize::from(u16::from_le_bytes([self.byte(), self.byte()]))
    }

    /// Any number: mostly small ones, now and then those at the edges.
    pub fn number(&mut self) -> u64 {
        match self.byte() {
            small @ 0..=0xbf => u64::from(small),
            edge @ 0xc0..=0xcf => u64::MAX - u64::from(edge - 0xc0),
            edge @ 0xd0..=0xdf => (i64::MAX as u64).wrapping_add(8).wrapping_sub(u64::from(edge - 0xd0)),
            power @ 0xe0..=0xef => 1 << (4 * (power - 0xe0)),
            _ => u64::from_le_bytes(std::array::from_fn(|_| self.byte())),
        }
    }

    /// A number near another one, or any.
    pub fn near(&mut self, number: u64) -> u64 {
        match self.byte() {
            same @ 0..=0x7f => number.wrapping_add(u64::from(same % 4)),
            less @ 0x80..=0xbf => number.wrapping_sub(u64::from(less % 4)),
            _ => self.number(),
        }
    }

    /// A piece of the input.
    pub fn piece(&mut self) -> &'a [u8] {
        let length = match self.byte() {
            255 => self.position(),
            length => usize::from(length),
        };
        let (piece, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        piece
    }

    /// All that is left.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Damages bytes here and there, or cuts them.
    pub fn damage(&mut self, bytes: &mut Vec<u8>) {
        while self.chance(4) {
            let at = self.position();
            match self.byte() {
                0 => bytes.truncate(at),
                1 => bytes.resize(bytes.len() + at % 2048, 0),
                flip if !bytes.is_empty() => {
                    let at = at % bytes.len();
                    bytes[at] ^= flip;
                }
                _ => {}
            }
        }
    }
}

/// Encodes bytes for a seed, so that [`Input::piece`] returns them.
pub fn piece(bytes: &[u8]) -> Vec<u8> {
    match u16::try_from(bytes.len()).expect("a short piece") {
        length @ ..255 => [&[length as u8], bytes].concat(),
        length => [&[255][..], &length.to_le_bytes(), bytes].concat(),
    }
}
