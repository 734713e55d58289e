//! A two-byte encoding for the length of a stored key-value. It fits in the spare bytes of a key index entry, and lets
//! quotas, reports and range reads use sizes without reading the backend.

/// The length of a stored key-value in bytes, packed into 16 bits. It is exact below 32 KiB. Larger lengths are stored
/// as floating-point numbers with 11 significant bits, which rounds them down by less than 0.1 %.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::mvcc) struct Size(pub(super) u16);

const EXACT_MAX: u16 = 0x7fff;
const FRACTION_BITS: u32 = 10;
/// The binary exponent of 32 KiB, the smallest length that [`Size`] stores in floating-point form.
const SHIFT_MIN: u32 = 15 - FRACTION_BITS;

impl Size {
    pub(in crate::mvcc) fn of(bytes: usize) -> Self {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if bytes <= EXACT_MAX.into() {
            return Self(bytes as u16);
        }
        let shift = bytes.ilog2() - FRACTION_BITS;
        let fraction = (bytes >> shift) - (1 << FRACTION_BITS);
        let exponent = shift - SHIFT_MIN;
        // The top bit marks the floating-point form.
        Self(!EXACT_MAX | (exponent << FRACTION_BITS | fraction) as u16)
    }

    pub(in crate::mvcc) fn is_exact(self) -> bool {
        self.0 <= EXACT_MAX
    }

    pub(in crate::mvcc) fn bytes(self) -> u64 {
        if self.0 <= EXACT_MAX {
            return self.0.into();
        }
        let bits = u64::from(self.0 & EXACT_MAX);
        let fraction = bits % (1 << FRACTION_BITS);
        let shift = (bits >> FRACTION_BITS) + u64::from(SHIFT_MIN);
        ((1 << FRACTION_BITS) + fraction) << shift
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_sizes_are_exact_and_large_ones_within_a_thousandth() {
        assert!((0..=32_768).all(|bytes| Size::of(bytes).bytes() == bytes as u64));
        for bytes in (32_768..=u64::from(u32::MAX)).step_by(65_521).chain([u32::MAX.into()]) {
            let kept = Size::of(bytes as usize).bytes();
            assert!(kept <= bytes && (bytes - kept) * 1000 < bytes, "{bytes} became {kept}");
        }
    }
}
