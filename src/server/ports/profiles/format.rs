//! Encodes stack samples in the gzipped protobuf format that `go tool pprof` reads, for the `/debug/pprof/` endpoints.
//!
//! The `pprof` crate's `Report::pprof` is not used because it keeps only one line per function, which would break
//! `pprof -list`.

use std::{collections::BTreeMap, io::Write as _, time::Duration};

use flate2::{Compression, write::GzEncoder};
use prost::Message as _;

use super::messages::{File, Function, Label, Line, Location, Sample, ValueType};

/// A builder for a pprof profile. It stores each distinct string, location and function only once.
pub(super) struct Profile {
    file: File,
    texts: BTreeMap<String, i64>,
    frames: BTreeMap<Frame, u64>,
    functions: BTreeMap<(String, String), u64>,
}

/// One stack frame, as a list of (function name, file, line). It has several entries if code was inlined: each function
/// but the last was inlined into the next.
pub(super) type Frame = Vec<(String, String, i64)>;

impl Profile {
    /// Creates an empty profile. `values` gives the (type, unit) of each value that a sample will have, such as
    /// `("cpu", "nanoseconds")`.
    pub fn new(values: &[(&str, &str)]) -> Self {
        let mut profile = Self {
            file: File::default(),
            texts: BTreeMap::new(),
            frames: BTreeMap::new(),
            functions: BTreeMap::new(),
        };
        // The format requires the first entry of the string table to be empty.
        profile.intern_string("");
        profile.file.sample_type = values.iter().map(|value| profile.value_type(*value)).collect();
        profile
    }

    /// Records when sampling began (`start`, since the Unix epoch), how long it lasted, and how many nanoseconds each
    /// sample represents (`period`).
    pub fn set_timing(&mut self, start: Duration, duration: Duration, period: i64) {
        self.file.time_nanos = start.as_nanos() as i64;
        self.file.duration_nanos = duration.as_nanos() as i64;
        self.file.period_type = self.file.sample_type.last().cloned();
        self.file.period = period;
    }

    /// Adds a sample with its stack frames (innermost first), its values, and an optional (key, text) label.
    pub fn add(
        &mut self,
        frames: impl IntoIterator<Item = Frame>,
        values: &[i64],
        label: Option<(&str, &str)>,
    ) {
        let location_id = frames.into_iter().map(|frame| self.intern_frame(frame)).collect();
        let label =
            label.map(|(key, text)| Label { key: self.intern_string(key), str: self.intern_string(text) });
        let sample = Sample { location_id, value: values.to_vec(), label: label.into_iter().collect() };
        self.file.sample.push(sample);
    }

    /// Returns the profile as a gzipped protobuf, the file format of `go tool pprof`.
    pub fn compressed(&self) -> Vec<u8> {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&self.file.encode_to_vec()).expect("writing to memory failed");
        gzip.finish().expect("writing to memory failed")
    }

    fn value_type(&mut self, (kind, unit): (&str, &str)) -> ValueType {
        ValueType { ty: self.intern_string(kind), unit: self.intern_string(unit) }
    }

    fn intern_string(&mut self, text: &str) -> i64 {
        if let Some(index) = self.texts.get(text) {
            return *index;
        }
        let index = self.file.string_table.len() as i64;
        self.file.string_table.push(text.to_owned());
        self.texts.insert(text.to_owned(), index);
        index
    }

    fn intern_frame(&mut self, frame: Frame) -> u64 {
        if let Some(id) = self.frames.get(&frame) {
            return *id;
        }
        let id = self.frames.len() as u64 + 1;
        let mut lines = Vec::with_capacity(frame.len());
        for (name, file, line) in &frame {
            let function_id = self.intern_function(name, file);
            lines.push(Line { function_id, line: *line });
        }
        self.file.location.push(Location { id, line: lines });
        self.frames.insert(frame, id);
        id
    }

    fn intern_function(&mut self, name: &str, file: &str) -> u64 {
        let key = (name.to_owned(), file.to_owned());
        if let Some(id) = self.functions.get(&key) {
            return *id;
        }
        let id = self.functions.len() as u64 + 1;
        let name = self.intern_string(name);
        let filename = self.intern_string(file);
        // Omit `system_name`: pprof would treat it as a C++ name, and strip the parts in `<>`.
        self.file.function.push(Function { id, name, filename });
        self.functions.insert(key, id);
        id
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn frame(name: &str, line: i64) -> Frame {
        vec![(name.into(), "a.rs".into(), line)]
    }

    #[test]
    fn repeated_functions_and_frames_are_written_once() {
        let mut profile = Profile::new(&[("samples", "count")]);
        profile.add([frame("b", 7), frame("a", 1)], &[3], Some(("thread", "applier")));
        profile.add([frame("b", 9), frame("a", 1)], &[4], None);
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&profile.compressed()[..]).read_to_end(&mut bytes).expect("it is gzip");
        let file = File::decode(&bytes[..]).expect("it is a profile");
        let text = |index: i64| file.string_table[index as usize].as_str();
        assert_eq!(text(0), "");
        let names: Vec<_> = file.function.iter().map(|function| text(function.name)).collect();
        assert_eq!(names, ["b", "a"]);
        let stacks: Vec<_> = file.sample.iter().map(|s| (&s.location_id[..], &s.value[..])).collect();
        assert_eq!(stacks, [(&[1, 2][..], &[3][..]), (&[3, 2][..], &[4][..])]);
        assert_eq!(file.location[2].line, [Line { function_id: 1, line: 9 }]);
        assert_eq!(text(file.sample[0].label[0].str), "applier");
    }
}
