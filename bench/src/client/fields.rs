//! A minimal HPACK encoder for request headers (RFC 7541 §6).
//!
//! The first call of a method on a connection adds its fields to the server's dynamic table, as real clients do. Later
//! calls refer to them by index, which takes six bytes. A server that announces a table smaller
//! than the default gets literals every time.

/// The default size of the dynamic table, which easily holds these few fields.
const TABLE_BYTES: u32 = 4096;
/// Index of the newest entry of the dynamic table.
const NEWEST: usize = 62;
/// The HPACK table entry of the first call's :path. It precedes the regular fields, as pseudo-headers must.
const FIRST_PATH: usize = 1;

pub struct HeaderEncoder {
    authority: String,
    /// The regular fields shared by all methods: static table index (or 0), literal name (or empty), and value.
    shared: Vec<(u8, &'static str, String)>,
    indexed: bool,
    /// The number of entries added to the server's HPACK dynamic table.
    inserted: usize,
    /// For each method path, its entry in the HPACK dynamic table.
    entries: Vec<Option<usize>>,
    /// For each method path, the header block that calls after the first one send.
    blocks: Vec<Vec<u8>>,
}

impl HeaderEncoder {
    /// Creates an encoder for a server whose HPACK table has `table_bytes`.
    pub fn new(authority: String, paths: usize, table_bytes: u32) -> Self {
        let shared = vec![
            (31, "", "application/grpc".to_string()),
            (0, "te", "trailers".to_string()),
        ];
        Self {
            authority,
            shared,
            indexed: table_bytes >= TABLE_BYTES,
            inserted: 0,
            entries: vec![None; paths],
            blocks: vec![Vec::new(); paths],
        }
    }

    /// Appends the header block for a call to `path`, whose index is `which`.
    #[inline]
    pub fn write(&mut self, out: &mut Vec<u8>, which: usize, path: &str) {
        if self.entries[which].is_some() {
            out.extend_from_slice(&self.blocks[which]);
        } else {
            self.write_literals(out, which, path);
        }
    }

    fn write_literals(&mut self, out: &mut Vec<u8>, which: usize, path: &str) {
        let first = self.inserted == 0;
        out.extend_from_slice(&[0x83, 0x86]);
        if first {
            push_name(out, 1, self.indexed);
            push_string(out, &self.authority);
        }
        push_name(out, 4, self.indexed);
        push_string(out, path);
        if first {
            for (static_index, name, value) in &self.shared {
                push_name(out, *static_index, self.indexed);
                if !name.is_empty() {
                    push_string(out, name);
                }
                push_string(out, value);
            }
        }
        if !self.indexed {
            return;
        }
        self.entries[which] = Some(if first { FIRST_PATH } else { self.inserted });
        self.inserted += if first { self.shared.len() + 2 } else { 1 };
        // The HPACK dynamic table entries that all methods share: :authority, then those after the first :path.
        let shared = [0]
            .into_iter()
            .chain(FIRST_PATH + 1..FIRST_PATH + 1 + self.shared.len());
        let shared: Vec<u8> = shared.map(|entry| index(self.inserted, entry)).collect();
        if !first {
            out.extend(&shared);
        }
        for (entry, block) in self.entries.iter().zip(&mut self.blocks) {
            let Some(entry) = *entry else { continue };
            *block = vec![0x83, 0x86, index(self.inserted, entry)];
            block.extend(&shared);
        }
    }
}

/// Encodes a field that leaves the dynamic table unchanged, to be appended to a header block.
pub fn unindexed_field(name: &str, value: &str) -> Vec<u8> {
    let mut field = Vec::new();
    push_name(&mut field, 0, false);
    push_string(&mut field, name);
    push_string(&mut field, value);
    field
}

/// Encodes a reference to `entry` in an HPACK dynamic table of `inserted` entries.
fn index(inserted: usize, entry: usize) -> u8 {
    let index = NEWEST + (inserted - 1 - entry);
    assert!(index < 127, "an index of one byte");
    0x80 | index as u8
}

/// Appends the start of a literal field. `name` is a static table index, or 0 if a literal name follows.
fn push_name(block: &mut Vec<u8>, name: u8, index: bool) {
    match (index, name) {
        (true, _) => block.push(0x40 | name),
        (false, ..15) => block.push(name),
        (false, _) => block.extend_from_slice(&[0x0f, name - 15]),
    }
}

fn push_string(block: &mut Vec<u8>, text: &str) {
    assert!(text.len() < 127, "{text:?} is too long for a length of one byte");
    block.push(text.len() as u8);
    block.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_rpc::http::HeaderList;
    use ringd_rpc::http::hpack::Decoder;

    #[test]
    fn header_blocks_round_trip() {
        for table in [4096, 0] {
            let mut fields = HeaderEncoder::new("127.0.0.1:2379".into(), 3, table);
            let mut decoder = Decoder::new(table as usize);
            let mut list = HeaderList::new(4096);
            for which in [1, 1, 0, 1, 2, 0, 2, 1] {
                let path = ["/a.B/C", "/d.E/F", "/g.H/I"][which];
                let mut block = Vec::new();
                fields.write(&mut block, which, path);
                block.extend(unindexed_field("grpc-timeout", "5000m"));
                decoder.decode(&block, &mut list).unwrap();
                assert_eq!(list.get("grpc-timeout"), Some(&b"5000m"[..]));
                assert_eq!((list.method(), list.scheme()), (&b"POST"[..], &b"http"[..]));
                assert_eq!(list.path(), path.as_bytes());
                assert_eq!(list.authority(), Some(&b"127.0.0.1:2379"[..]));
                assert_eq!(list.get("content-type"), Some(&b"application/grpc"[..]));
                assert_eq!(list.get("te"), Some(&b"trailers"[..]));
            }
            let mut block = Vec::new();
            fields.write(&mut block, 2, "/g.H/I");
            assert_eq!(block.len() <= 7, table > 0);
        }
    }
}
