//! Protobuf written straight into a buffer, without building messages first.

use ringd_wire_format::varint::varint_length;

pub trait ProtobufEncode {
    /// Appends a varint field.
    fn number(&mut self, field: u64, value: u64);
    /// Appends a length-delimited field.
    fn bytes(&mut self, field: u64, value: impl AsRef<[u8]>);
    /// Appends a nested message of about `size_hint` bytes. A wrong hint costs a memmove of the message.
    fn large(&mut self, field: u64, size_hint: usize, body: impl FnOnce(&mut Self));

    /// Appends a varint field unless it is zero.
    #[inline]
    fn nonzero(&mut self, field: u64, value: impl Into<u64>) {
        if let value @ 1.. = value.into() {
            self.number(field, value);
        }
    }

    /// Appends a nested message that is expected to be short.
    fn message(&mut self, field: u64, body: impl FnOnce(&mut Self)) {
        self.large(field, 0, body);
    }

    /// Appends an entry of a map, or any message of two strings.
    fn pair(&mut self, field: u64, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.message(field, |out| {
            out.bytes(1, name);
            out.bytes(2, value);
        });
    }
}

impl ProtobufEncode for Vec<u8> {
    #[inline]
    fn number(&mut self, field: u64, value: u64) {
        encode_varint(field << 3, self);
        encode_varint(value, self);
    }

    #[inline(always)]
    fn bytes(&mut self, field: u64, value: impl AsRef<[u8]>) {
        encode_varint(field << 3 | 2, self);
        encode_varint(value.as_ref().len() as u64, self);
        self.extend_from_slice(value.as_ref());
    }

    fn large(&mut self, field: u64, size_hint: usize, body: impl FnOnce(&mut Self)) {
        encode_varint(field << 3 | 2, self);
        let (start, reserved) = (self.len(), varint_length(size_hint as u64));
        (0..reserved).for_each(|_| self.push(0));
        body(self);
        let length = self.len() - start - reserved;
        let needed = varint_length(length as u64);
        if needed != reserved {
            self.splice(start..start + reserved, std::iter::repeat_n(0, needed));
        }
        for (at, byte) in self[start..start + needed].iter_mut().enumerate() {
            *byte = ((length >> (7 * at)) & 0x7f) as u8 | (u8::from(at + 1 < needed) << 7);
        }
    }
}

/// Inlined, unlike prost's, since nearly all tags are constants of one byte.
#[inline(always)]
fn encode_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_length_is_minimal_whatever_the_hint() {
        for length in [0, 127, 128, 16_383, 16_384] {
            let mut expected = vec![9];
            expected.bytes(3, vec![7; length]);
            for hint in [0, 200, 20_000] {
                let mut out = vec![9];
                out.large(3, hint, |out| out.resize(out.len() + length, 7));
                assert_eq!(out, expected, "{length} bytes, hint {hint}");
            }
        }
    }
}
