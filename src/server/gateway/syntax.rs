//! A JSON syntax checker that reports errors in the exact words of Go's library, because etcd's clients expect those
//! texts. The gateway runs it once `serde_json` has rejected a request.

/// Returns Go's error text for the first syntax error in the JSON value at the start of `text`, or `None` if that value
/// is valid.
pub(super) fn error_text(text: &[u8]) -> Option<String> {
    let mut reader = Reader { text, at: 0 };
    let error = reader.scan_value(0).err()?;
    Some(reader.describe(&error, "unexpected EOF"))
}

/// Returns Go's error text for the first syntax error in `text`, which must be exactly one JSON value, as for Go's
/// `Unmarshal`. Returns `None` if it is valid.
#[cfg(not(fuzzing))]
pub(crate) fn document_error_text(text: &[u8]) -> Option<String> {
    let mut reader = Reader { text, at: 0 };
    let error = match reader.scan_value(0) {
        Ok(()) => match reader.skip_whitespace() {
            Ok(_) => SyntaxError::BadChar("after top-level value"),
            // The text ends after the value, as it should.
            Err(_) => return None,
        },
        Err(error) => error,
    };
    Some(reader.describe(&error, "unexpected end of JSON input"))
}

/// The maximum nesting depth of JSON objects and arrays that the syntax checker accepts.
const DEPTH_MAX: usize = 100;

enum SyntaxError {
    End,
    Deep,
    /// The character at the reader's position is invalid. The field is the context that ends Go's error text, such as
    /// "after object key".
    BadChar(&'static str),
}

struct Reader<'t> {
    text: &'t [u8],
    at: usize,
}

impl Reader<'_> {
    fn describe(&self, error: &SyntaxError, at_end: &str) -> String {
        match error {
            SyntaxError::End => at_end.to_owned(),
            SyntaxError::Deep => "exceeded max depth".to_owned(),
            SyntaxError::BadChar(context) => {
                let letter = match self.text.get(self.at).copied().unwrap_or_default() {
                    b'\'' => r"'\''".to_owned(),
                    b'"' => "'\"'".to_owned(),
                    letter => format!("'{}'", char::from(letter).escape_debug()),
                };
                format!("invalid character {letter} {context}")
            }
        }
    }

    fn peek(&self) -> Result<u8, SyntaxError> {
        self.text.get(self.at).copied().ok_or(SyntaxError::End)
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    fn skip_whitespace(&mut self) -> Result<u8, SyntaxError> {
        while self.peek()?.is_ascii_whitespace() {
            self.at += 1;
        }
        self.peek()
    }

    fn scan_value(&mut self, depth: usize) -> Result<(), SyntaxError> {
        if depth > DEPTH_MAX {
            return Err(SyntaxError::Deep);
        }
        match self.skip_whitespace()? {
            b'{' => self.scan_object(depth),
            b'[' => self.scan_array(depth),
            b'"' => self.scan_string(),
            b't' => self.scan_literal(&[
                ("true", "in literal true (expecting 'r')"),
                ("rue", "in literal true (expecting 'u')"),
                ("ue", "in literal true (expecting 'e')"),
            ]),
            b'f' => self.scan_literal(&[
                ("false", "in literal false (expecting 'a')"),
                ("alse", "in literal false (expecting 'l')"),
                ("lse", "in literal false (expecting 's')"),
                ("se", "in literal false (expecting 'e')"),
            ]),
            b'n' => self.scan_literal(&[
                ("null", "in literal null (expecting 'u')"),
                ("ull", "in literal null (expecting 'l')"),
                ("ll", "in literal null (expecting 'l')"),
            ]),
            b'-' | b'0'..=b'9' => self.scan_number(),
            _ => Err(SyntaxError::BadChar("looking for beginning of value")),
        }
    }

    /// Consumes a JSON literal such as `true`. Each of `steps` has the rest of the literal, and the error context to
    /// report if the second character of that rest does not match.
    fn scan_literal(&mut self, steps: &[(&str, &'static str)]) -> Result<(), SyntaxError> {
        self.at += 1;
        for (rest, context) in steps {
            if Some(&self.peek()?) != rest.as_bytes().get(1) {
                return Err(SyntaxError::BadChar(context));
            }
            self.at += 1;
        }
        Ok(())
    }

    fn scan_object(&mut self, depth: usize) -> Result<(), SyntaxError> {
        self.at += 1;
        if self.skip_whitespace()? == b'}' {
            self.at += 1;
            return Ok(());
        }
        loop {
            if self.skip_whitespace()? != b'"' {
                return Err(SyntaxError::BadChar("looking for beginning of object key string"));
            }
            self.scan_string()?;
            if self.skip_whitespace()? != b':' {
                return Err(SyntaxError::BadChar("after object key"));
            }
            self.at += 1;
            self.scan_value(depth + 1)?;
            let next = self.skip_whitespace()?;
            if next != b',' && next != b'}' {
                return Err(SyntaxError::BadChar("after object key:value pair"));
            }
            self.at += 1;
            if next == b'}' {
                return Ok(());
            }
        }
    }

    fn scan_array(&mut self, depth: usize) -> Result<(), SyntaxError> {
        self.at += 1;
        if self.skip_whitespace()? == b']' {
            self.at += 1;
            return Ok(());
        }
        loop {
            self.scan_value(depth + 1)?;
            let next = self.skip_whitespace()?;
            if next != b',' && next != b']' {
                return Err(SyntaxError::BadChar("after array element"));
            }
            self.at += 1;
            if next == b']' {
                return Ok(());
            }
        }
    }

    fn scan_string(&mut self) -> Result<(), SyntaxError> {
        self.at += 1;
        loop {
            match self.peek()? {
                b'"' => break,
                b'\\' => {
                    self.at += 1;
                    match self.peek()? {
                        b'u' => {
                            for _ in 0..4 {
                                self.at += 1;
                                if !self.peek()?.is_ascii_hexdigit() {
                                    return Err(SyntaxError::BadChar("in \\u hexadecimal character escape"));
                                }
                            }
                        }
                        b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => {}
                        _ => return Err(SyntaxError::BadChar("in string escape code")),
                    }
                }
                0..0x20 => return Err(SyntaxError::BadChar("in string literal")),
                _ => {}
            }
            self.at += 1;
        }
        self.at += 1;
        Ok(())
    }

    fn scan_number(&mut self) -> Result<(), SyntaxError> {
        if self.peek()? == b'-' {
            self.at += 1;
            self.scan_digits("in numeric literal")?;
        } else if self.peek()? == b'0' {
            self.at += 1;
        } else {
            self.scan_digits("in numeric literal")?;
        }
        if self.text.get(self.at) == Some(&b'.') {
            self.at += 1;
            self.scan_digits("after decimal point in numeric literal")?;
        }
        if matches!(self.text.get(self.at), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.peek()?, b'+' | b'-') {
                self.at += 1;
            }
            self.scan_digits("in exponent of numeric literal")?;
        }
        Ok(())
    }

    fn scan_digits(&mut self, context: &'static str) -> Result<(), SyntaxError> {
        if !self.peek()?.is_ascii_digit() {
            return Err(SyntaxError::BadChar(context));
        }
        while self.text.get(self.at).is_some_and(u8::is_ascii_digit) {
            self.at += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::error_text;

    #[test]
    fn syntax_errors_match_gos_texts() {
        let cases = [
            (r#"{"key":"Zm9v","limit":-1.5e3,"x":[true,false,null,{}]}"#, ""),
            ("{bad", "invalid character 'b' looking for beginning of object key string"),
            (r#"{"key" 1}"#, "invalid character '1' after object key"),
            (r#"{"key":1;"#, "invalid character ';' after object key:value pair"),
            (r#"{"key":[1 2]}"#, "invalid character '2' after array element"),
            (r#"{"key":tru3}"#, "invalid character '3' in literal true (expecting 'e')"),
            (r#"{"key":nil}"#, "invalid character 'i' in literal null (expecting 'u')"),
            ("{\"key\":\"a\nb\"}", "invalid character '\\n' in string literal"),
            (r#"{"key":"\q"}"#, "invalid character 'q' in string escape code"),
            (r#"{"key":"\u00e4"}"#, ""),
            (r#"{"key":"\u00g4"}"#, "invalid character 'g' in \\u hexadecimal character escape"),
            (r#"{"key":'a'}"#, "invalid character '\\'' looking for beginning of value"),
            (r#"{"key":"#, "unexpected EOF"),
        ];
        for (text, said) in cases {
            assert_eq!(error_text(text.as_bytes()).unwrap_or_default(), said, "{text}");
        }
    }

    #[test]
    fn nesting_has_a_limit() {
        for (open, close) in [("[", "]"), (r#"{"a":"#, "}")] {
            let nested = |depth| format!("{}1{}", open.repeat(depth), close.repeat(depth));
            assert_eq!(error_text(nested(50).as_bytes()), None);
            assert!(error_text(nested(1_000_000).as_bytes()).is_some());
        }
    }
}
