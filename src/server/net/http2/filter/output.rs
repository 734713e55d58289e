//! Collects the frame filter's output for one read from a client. Bytes stay in the read buffer up to the first change,
//! so most reads are not copied.

use std::ops::Range;

use super::frames::Frame;

/// The filtered bytes of one read, to be passed to h2: the first `in_place` bytes of `input`, followed by `rest`.
pub(super) struct Output<'a> {
    input: &'a [u8],
    in_place: usize,
    rest: &'a mut Vec<u8>,
}

impl<'a> Output<'a> {
    /// Creates an empty output for `input`. `rest` must be empty; it receives all output from the first change on.
    pub fn new(input: &'a [u8], rest: &'a mut Vec<u8>) -> Self {
        Self { input, in_place: 0, rest }
    }

    /// Returns the length of the prefix of the input that goes to h2 unchanged, ahead of the bytes in `rest`.
    pub fn in_place(&self) -> usize {
        self.in_place
    }

    /// Appends the range `part` of the input to the output, without copying it if nothing has changed so far.
    pub fn keep(&mut self, part: Range<usize>) {
        if self.rest.is_empty() && part.start == self.in_place {
            self.in_place = part.end;
        } else {
            self.rest.extend_from_slice(&self.input[part]);
        }
    }

    /// Appends a frame that the filter has generated or rewritten to the output.
    pub fn add(&mut self, frame: Frame, payload: &[u8]) {
        self.rest.extend_from_slice(&frame.header());
        self.rest.extend_from_slice(payload);
    }
}
