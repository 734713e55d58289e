//! Parses just enough of HPACK (RFC 7541) for the filter to find, check and re-index single header fields. Decoding
//! whole header blocks is left to h2.

/// The HPACK index of the newest entry in the dynamic table. Lower indexes refer to the static table.
pub(super) const FIRST_DYNAMIC: usize = 62;

/// The HPACK Huffman codes (RFC 7541, appendix B) of the characters that occur in host names, addresses and gRPC paths.
/// Each row has a code length in bits, a first code, and the characters that have consecutive codes from there.
const CODES: [(u32, u32, &[u8]); 5] = [
    (5, 0, b"012aceiost"),
    (6, 20, b" %-./3456789=A_bdfghlmnpru"),
    (7, 92, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 248, b"&*,;XZ"),
    (13, 0x1ffb, b"[]"),
];

/// The representation of an HPACK header field (RFC 7541, section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// A reference to an entry in HPACK's static or dynamic table.
    Indexed,
    /// A literal field that is added to the dynamic table.
    Indexing,
    /// A literal field that is not added to the dynamic table.
    Literal,
    /// An update of the dynamic table's maximum size.
    Resize,
}

impl Form {
    fn from_first_byte(first: u8) -> Self {
        match first {
            0x80.. => Self::Indexed,
            0x40..0x80 => Self::Indexing,
            0x20..0x40 => Self::Resize,
            _ => Self::Literal,
        }
    }

    /// Returns the mask of the bits in a field's first byte that hold the start of its index.
    fn mask(self) -> u8 {
        match self {
            Self::Indexed => 0x7f,
            Self::Indexing => 0x3f,
            Self::Resize => 0x1f,
            Self::Literal => 0x0f,
        }
    }
}

/// An HPACK string literal: the name or value of a header field, possibly Huffman-coded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Text<'a> {
    coded: bool,
    /// The encoded bytes of the string, as far as they have arrived.
    bytes: &'a [u8],
}

impl<'a> Text<'a> {
    /// Parses the string literal at offset `at`, and advances `at` to its end, which may lie beyond `block`.
    fn parse(block: &'a [u8], at: &mut usize) -> Option<Self> {
        let coded = block.get(*at)? & 0x80 != 0;
        let length = read_integer(block, at, 0x7f)?;
        let rest = &block[*at..];
        *at += length;
        Some(Self { coded, bytes: &rest[..length.min(rest.len())] })
    }

    /// Returns whether the string is Huffman-coded, and its bytes as the client sent them.
    pub fn as_sent(self) -> (bool, &'a [u8]) {
        (self.coded, self.bytes)
    }

    /// Returns the decoded string, or `None` if it is Huffman-coded and has bad padding or a character that is not in
    /// [`CODES`].
    pub fn decoded(self) -> Option<Vec<u8>> {
        if !self.coded {
            return Some(self.bytes.to_vec());
        }
        let mut text = Vec::new();
        let mut code = 0_u32;
        let mut length = 0;
        let bits = self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1));
        for bit in bits {
            code = code << 1 | u32::from(bit);
            length += 1;
            if let Some(letter) = letter_of_code(code, length) {
                text.push(letter);
                code = 0;
                length = 0;
            }
        }
        // The last byte must be padded with fewer than 8 bits, all ones.
        let is_padded = length < 8 && code == (1 << length) - 1;
        if is_padded { Some(text) } else { None }
    }
}

/// Returns the character in [`CODES`] whose Huffman code is `code`, with `length` bits.
fn letter_of_code(code: u32, length: u32) -> Option<u8> {
    let (_, first, letters) = CODES.iter().find(|(bits, ..)| *bits == length)?;
    let position = code.checked_sub(*first)?;
    letters.get(position as usize).copied()
}

/// Appends the Huffman code of `letter` to `bits`, highest bit first. The letter must be in [`CODES`].
fn push_code(letter: u8, bits: &mut Vec<bool>) {
    for (length, first, letters) in CODES {
        if let Some(position) = letters.iter().position(|other| *other == letter) {
            let code = first + position as u32;
            bits.extend((0..length).rev().map(|shift| code >> shift & 1 == 1));
            return;
        }
    }
    panic!("a known text has a character without a Huffman code");
}

/// A fixed string in both its plain and its Huffman-coded form, so that it can be recognized in a header block without
/// decoding.
#[derive(Debug)]
pub(super) struct KnownText {
    plain: &'static str,
    pub coded: Vec<u8>,
}

impl KnownText {
    pub fn new(plain: &'static str) -> Self {
        let mut bits = Vec::new();
        for letter in plain.bytes() {
            push_code(letter, &mut bits);
        }
        // The last byte is padded with ones.
        bits.resize(bits.len().next_multiple_of(8), true);

        let mut coded = vec![0_u8; bits.len() / 8];
        for (position, bit) in bits.into_iter().enumerate() {
            coded[position / 8] |= u8::from(bit) << (7 - position % 8);
        }
        Self { plain, coded }
    }

    pub fn is(&self, text: Text<'_>) -> bool {
        let expected = if text.coded { &self.coded[..] } else { self.plain.as_bytes() };
        text.bytes == expected
    }
}

/// One HPACK header field, parsed from a header block. The end of its value may not have arrived yet.
#[derive(Debug)]
pub(super) struct Field<'a> {
    pub form: Form,
    /// The HPACK table index of the field, or of its name if the field is a literal. It is 0 if the name is spelled out
    /// in `name`.
    pub index: usize,
    pub name: Option<Text<'a>>,
    pub value: Option<Text<'a>>,
    /// The total encoded length of the field in bytes, including any that have not arrived yet.
    pub length: usize,
    block: &'a [u8],
    index_end: usize,
}

impl<'a> Field<'a> {
    /// Parses the header field at the start of `block`. Returns `None` if the bytes up to the length of its value have
    /// not all arrived, or are invalid.
    pub fn parse(block: &'a [u8]) -> Option<Self> {
        let form = Form::from_first_byte(*block.first()?);
        let mut at = 0;
        let index = read_integer(block, &mut at, form.mask())?;
        let index_end = at;
        let literal = matches!(form, Form::Indexing | Form::Literal);
        let name = if literal && index == 0 { Some(Text::parse(block, &mut at)?) } else { None };
        let value = if literal { Some(Text::parse(block, &mut at)?) } else { None };
        Some(Self { form, index, name, value, length: at, block, index_end })
    }

    pub fn is_complete(&self) -> bool {
        self.length <= self.block.len()
    }

    /// Appends the encoded field to `out`, with its table index replaced by `index`. The field must be complete.
    pub fn write(&self, index: usize, out: &mut Vec<u8>) {
        if index == self.index {
            out.extend_from_slice(&self.block[..self.length]);
            return;
        }
        let mask = self.form.mask();
        put_integer(self.block[0] & !mask, mask, index, out);
        out.extend_from_slice(&self.block[self.index_end..self.length]);
    }
}

/// Reads an HPACK integer (RFC 7541, section 5.1) at offset `at`, and advances `at`. `mask` selects the prefix bits of
/// the first byte. Like h2, it reads at most five bytes.
fn read_integer(block: &[u8], at: &mut usize, mask: u8) -> Option<usize> {
    let first = *block.get(*at)?;
    *at += 1;
    let mut value = usize::from(first & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.get(*at)?;
        *at += 1;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Appends `value` as an HPACK integer. `mask` selects the prefix bits of the first byte, and `first` supplies that
/// byte's other bits.
pub(super) fn put_integer(first: u8, mask: u8, value: usize, out: &mut Vec<u8>) {
    let Some(mut rest) = value.checked_sub(usize::from(mask)) else {
        out.push(first | value as u8);
        return;
    };
    out.push(first | mask);
    while rest >= 0x80 {
        out.push(0x80 | rest as u8);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8]) -> Option<String> {
        Text { coded: true, bytes }.decoded().and_then(|text| String::from_utf8(text).ok())
    }

    #[test]
    fn huffman_codes_match_rfc_7541() {
        // The first example is from RFC 7541, appendix C.4.1; the second is what Go sends for an endpoint.
        let examples: [(&str, &[u8]); 2] = [
            ("www.example.com", b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"),
            ("http://127.0.0.1:31630", b"\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x32\x17\x19\x07"),
        ];
        for (plain, coded) in examples {
            assert_eq!(decoded(coded).as_deref(), Some(plain));
            assert_eq!(KnownText::new(plain).coded, coded);
        }
        assert_eq!(decoded(&KnownText::new("[::1]:2379").coded).as_deref(), Some("[::1]:2379"));
        // `a#`, and too much padding.
        assert_eq!((decoded(b"\x1f\xfd\x7f"), decoded(b"\x1f\xff")), (None, None));
    }

    #[test]
    fn integers_are_read_as_they_are_written() {
        let mut example = Vec::new();
        put_integer(0x20, 0x1f, 1337, &mut example);
        assert_eq!(example, [0x3f, 0x9a, 0x0a]);
        for value in [0, 30, 31, 32, 158, 159, 1 << 24] {
            let mut bytes = Vec::new();
            let mut at = 0;
            put_integer(0x20, 0x1f, value, &mut bytes);
            assert_eq!((read_integer(&bytes, &mut at, 0x1f), at), (Some(value), bytes.len()));
        }
        assert_eq!(read_integer(&[0xff; 9], &mut 0, 0x1f), None);
    }
}
