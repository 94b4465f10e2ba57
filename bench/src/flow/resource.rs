//! The objects of a flow's resource, and the calls for them.

use super::options::{Calls, NAMESPACES, Options};
use crate::client::{Client, ConnectionPool, RpcMethod, ScannedResponse, requests};
use crate::objects::generator::KubeObjectGenerator;
use std::io;

const VALUE_BYTES: usize = 10_000;

pub struct Resource<'a> {
    options: &'a Options,
    generator: KubeObjectGenerator,
    /// By object; only the quiet flow needs them.
    mod_revisions: Vec<i64>,
    value: Vec<u8>,
}

impl<'a> Resource<'a> {
    pub fn open(options: &'a Options) -> io::Result<Resource<'a>> {
        let is_quiet = options.calls == Calls::Quiet;
        Ok(Resource {
            options,
            generator: KubeObjectGenerator::new(1, options.keys, VALUE_BYTES, options.incompressible),
            mod_revisions: if is_quiet { mod_revisions(options)? } else { Vec::new() },
            value: Vec::new(),
        })
    }

    /// Whether the call with this number is one of the quiet flow's gets.
    pub fn is_get(&self, call: u64) -> bool {
        self.options.calls == Calls::Quiet && call % 2 == 1
    }

    /// Calls take the objects in turn. A get reads the object that is farthest from the last update.
    fn object(&self, call: u64) -> u64 {
        let keys = self.options.keys;
        match self.options.calls {
            Calls::Quiet => (call / 2 + call % 2 * keys / 2) % keys,
            _ => call % keys,
        }
    }

    /// Starts the call with this number, which is also its tag. Returns its stream ID.
    pub fn send(&mut self, client: &mut Client<u64>, call: u64) -> u32 {
        let (object, is_get) = (self.object(call), self.is_get(call));
        let key = format!("{}ns-{}/{object:08}", self.options.prefix, object % NAMESPACES).into_bytes();
        if is_get {
            return client.call(RpcMethod::Range, call, |out| requests::get(out, &key));
        }
        self.value.clear();
        self.generator.value(object, call / self.options.keys, &mut self.value);
        client.call(RpcMethod::Txn, call, |out| {
            match self.mod_revisions.get(object as usize) {
                Some(&revision) => {
                    requests::update(out, &key, revision, &self.value);
                    // The failure branch finds the revision again after an update whose outcome is unknown.
                    requests::else_get(out, &key);
                }
                None => requests::then_put(out, &key, &self.value, 0),
            }
        })
    }

    /// Takes a response without an error. Fails if objects are missing.
    pub fn receive(&mut self, call: u64, response: &ScannedResponse) -> io::Result<()> {
        let object = self.object(call) as usize;
        match self.options.calls {
            Calls::Quiet if self.is_get(call) && response.rows != 1 => return Err(missing_objects()),
            Calls::Quiet if self.is_get(call) => {}
            Calls::Quiet if response.succeeded => self.mod_revisions[object] = response.revision,
            Calls::Quiet => self.mod_revisions[object] = response.row.mod_revision,
            _ => {}
        }
        Ok(())
    }
}

fn missing_objects() -> io::Error {
    io::Error::other("objects are missing: run --calls create with the same --prefix and --keys")
}

fn mod_revisions(options: &Options) -> io::Result<Vec<i64>> {
    let mut pool = ConnectionPool::connect(&[options.address], 1)?;
    let prefix = options.prefix.as_bytes();
    let mut revisions = vec![0; options.keys as usize];
    let request = |out: &mut Vec<u8>| requests::key_page(out, prefix, prefix, 0);
    for key in pool.call(RpcMethod::ListKeys, (), request)?.listed {
        let object = String::from_utf8_lossy(&key.suffix).parse::<usize>().ok();
        if let Some(revision) = object.and_then(|object| revisions.get_mut(object)) {
            *revision = key.row.mod_revision;
        }
    }
    match revisions.contains(&0) {
        true => Err(missing_objects()),
        false => Ok(revisions),
    }
}
