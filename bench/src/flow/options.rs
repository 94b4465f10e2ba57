//! The command line of the `flow` scenario.

use crate::flags::{number, seconds};
use std::net::SocketAddr;

pub const USAGE: &str = "usage: ringd-bench flow [FLAG VALUE]...
Calls for the objects of one resource: values of 10 KB, in ten namespaces.
flags:
  --address 127.0.0.1:2379
  --prefix /registry/pods/   of the resource
  --keys 2000                objects, a multiple of 10
  --calls quiet              create:  puts every object once, which the others need
                             quiet:   alternates an update by a Txn on the mod_revision with a linearizable get
                             writes:  puts without a compare
                             lists:   lists a namespace
                             watches: watches a namespace from revision 1, until it has one event for each object
  --connections 1
  --streams 64               calls in flight on each, at most
  --rate R                   calls due per second (an open loop); one that finds no free stream is not sent.
                             Without it, a closed loop, whose last calls are awaited and counted
  --deadline 5               seconds after which a call is cancelled; the grpc-timeout of all calls but watches
  --warm-up 0                seconds before the measurement
  --seconds 10               measured
Prints \"ready\" when the calls begin, and then JSON. Failed calls are counted and not repeated; in the latencies they
count as the whole deadline. Broken connections are opened again.";

pub const NAMESPACES: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calls {
    Create,
    Quiet,
    Writes,
    Lists,
    Watches,
}

#[derive(Debug)]
pub struct Options {
    pub address: SocketAddr,
    pub prefix: String,
    pub keys: u64,
    pub calls: Calls,
    pub connections: usize,
    pub streams: usize,
    pub rate: Option<f64>,
    /// In seconds, as is `warm_up`.
    pub deadline: f64,
    pub warm_up: f64,
    pub seconds: f64,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
        let mut options = Options {
            address: ([127, 0, 0, 1], 2379).into(),
            prefix: "/registry/pods/".into(),
            keys: 2000,
            calls: Calls::Quiet,
            connections: 1,
            streams: 64,
            rate: None,
            deadline: 5.0,
            warm_up: 0.0,
            seconds: 10.0,
        };
        while let Some(flag) = arguments.next() {
            let value = arguments.next().ok_or_else(|| format!("{flag} needs a value"))?;
            options.set(&flag, &value)?;
        }
        options.validate()?;
        Ok(options)
    }

    fn set(&mut self, flag: &str, value: &str) -> Result<(), String> {
        match (flag, value) {
            ("--address", _) => self.address = number(flag, value)?,
            ("--prefix", _) => self.prefix = value.into(),
            ("--keys", _) => self.keys = number(flag, value)?,
            ("--calls", "create") => self.calls = Calls::Create,
            ("--calls", "quiet") => self.calls = Calls::Quiet,
            ("--calls", "writes") => self.calls = Calls::Writes,
            ("--calls", "lists") => self.calls = Calls::Lists,
            ("--calls", "watches") => self.calls = Calls::Watches,
            ("--calls", _) => return Err("--calls: create, quiet, writes, lists or watches".into()),
            ("--connections", _) => self.connections = number(flag, value)?,
            ("--streams", _) => self.streams = number(flag, value)?,
            ("--rate", _) => self.rate = Some(number(flag, value)?),
            ("--deadline", _) => self.deadline = seconds(flag, value)?,
            ("--warm-up", _) => self.warm_up = seconds(flag, value)?,
            ("--seconds", _) => self.seconds = seconds(flag, value)?,
            _ => return Err(format!("unknown flag {flag}")),
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), String> {
        let in_range = |value: f64| (0.1..=1e6).contains(&value);
        let has_keys = (1..=1_000_000).contains(&self.keys) && self.keys.is_multiple_of(NAMESPACES);
        let rules = [
            (has_keys, "--keys: a multiple of 10, up to 1000000"),
            (self.prefix.ends_with('/'), "--prefix: must end with /"),
            ((1..=1000).contains(&self.connections), "--connections: 1 to 1000"),
            ((1..=10_000).contains(&self.streams), "--streams: 1 to 10000"),
            (self.rate.is_none_or(in_range), "--rate: 0.1 to 1000000"),
            ((0.1..=3600.0).contains(&self.deadline), "--deadline: 0.1 to 3600"),
            ((0.0..=1e6).contains(&self.warm_up), "--warm-up: 0 to 1000000"),
            (in_range(self.seconds), "--seconds: 0.1 to 1000000"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, message)) => Err(message.into()),
            None => Ok(()),
        }
    }
}
