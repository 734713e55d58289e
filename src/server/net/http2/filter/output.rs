//! What h2 gets of the bytes of one read. They stay where they are up to the first change, so most reads are not
//! copied.

use std::ops::Range;

use super::frames::Frame;

/// The output is the first `in_place` bytes of the input, and then `rest`.
pub(super) struct Output<'a> {
    input: &'a [u8],
    in_place: usize,
    rest: &'a mut Vec<u8>,
}

impl<'a> Output<'a> {
    /// `rest` is empty.
    pub fn new(input: &'a [u8], rest: &'a mut Vec<u8>) -> Self {
        Self { input, in_place: 0, rest }
    }

    /// How many bytes of the input come before `rest`.
    pub fn in_place(&self) -> usize {
        self.in_place
    }

    /// Passes on a part of the input.
    pub fn keep(&mut self, part: Range<usize>) {
        if self.rest.is_empty() && part.start == self.in_place {
            self.in_place = part.end;
        } else {
            self.rest.extend_from_slice(&self.input[part]);
        }
    }

    /// Adds a frame that is not in the input.
    pub fn add(&mut self, frame: Frame, payload: &[u8]) {
        self.rest.extend_from_slice(&frame.header());
        self.rest.extend_from_slice(payload);
    }
}
