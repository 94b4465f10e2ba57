//! Paged lists and random gets of pods that `objects-load` created. Neither warms up: they measure a cold server.

use super::generator::{KubeObjectGenerator, MEAN_BYTES, PODS_PREFIX};
use super::options::Options;
use crate::client::{ConnectionPool, RpcMethod, ScannedResponse, key_hash, requests};
use crate::noise::SeededRng;
use crate::usage::histogram;
use serde_json::{Value, json};
use std::io;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_secs(1);

pub fn list(options: &Options) -> io::Result<Value> {
    let mut pool = ConnectionPool::connect(&options.endpoints, 1)?;
    let mut latency = histogram();
    let (mut key, mut revision, mut more) = (PODS_PREFIX.to_vec(), 0, true);
    let (mut rows, mut bytes, mut refused) = (0, 0, 0);
    let mut lists = 0;
    let (start, began) = (options.sample_usage()?, Instant::now());
    while more && began.elapsed().as_secs_f64() < options.seconds {
        let request = |out: &mut Vec<u8>| requests::page(out, PODS_PREFIX, &key, options.limit, revision);
        let sent = Instant::now();
        let page = pool.call(RpcMethod::Range, (), request)?;
        if page.refused {
            refused += 1;
            continue;
        }
        if page.more && (page.rows != options.limit || page.key < key) {
            return Err(io::Error::other(format!("a page is short or out of order: {page:?}")));
        }
        latency.saturating_record(sent.elapsed().as_nanos() as u64);
        (rows, bytes, more) = (rows + page.rows, bytes + page.value_bytes, page.more);
        key = [&page.key[..], b"\0"].concat();
        if revision == 0 {
            revision = page.revision;
        }
        if !more {
            let listed = rows - lists * options.keys;
            if listed != options.keys {
                let message = format!("listed {listed} pods, expected {}", options.keys);
                return Err(io::Error::other(message));
            }
            lists += 1;
            key = PODS_PREFIX.to_vec();
            revision = 0;
            more = options.repeat;
        }
    }
    let (end, seconds) = (options.sample_usage()?, began.elapsed().as_secs_f64());
    let mut report = start.report(&end, latency.len(), &latency);
    report["refused"] = json!(refused);
    report["keys"] = json!(rows);
    report["key_rate"] = json!(rows as f64 / seconds);
    report["bytes"] = json!(bytes);
    Ok(report)
}

pub fn get(options: &Options, generator: &KubeObjectGenerator) -> io::Result<Value> {
    let mut pool = ConnectionPool::connect(&options.endpoints, options.connections)?;
    let mut latency = histogram();
    let (mut noise, mut key) = (SeededRng::of(&[options.seed]), Vec::new());
    let (mut sent, mut bytes, mut refused) = (0, 0, 0);
    let bytes_min = options.value_bytes.min(*MEAN_BYTES.start()) as u64 / 2;
    let (start, began) = (options.sample_usage()?, Instant::now());
    loop {
        let now = Instant::now();
        let has_time = (now - began).as_secs_f64() < options.seconds;
        for client in &mut pool.clients {
            while has_time && sent - refused < options.total && client.in_flight() < options.streams {
                key.clear();
                generator.key(noise.below(options.keys), &mut key);
                client.call(RpcMethod::Range, (now, key_hash(&key)), |out| requests::get(out, &key));
                sent += 1;
            }
        }
        if latency.len() + refused == sent {
            break;
        }
        pool.poll(POLL, &mut |(sent, hash), found: &mut ScannedResponse, now: Instant| {
            if found.refused {
                refused += 1;
                return Ok(());
            }
            if found.rows != 1 || key_hash(&found.key) != hash || found.value_bytes < bytes_min {
                return Err(io::Error::other(
                    "a pod is missing: run objects-load with the same --keys and --seed",
                ));
            }
            latency.saturating_record(now.duration_since(sent).as_nanos() as u64);
            bytes += found.value_bytes;
            Ok(())
        })?;
    }
    let mut report = start.report(&options.sample_usage()?, latency.len(), &latency);
    report["refused"] = json!(refused);
    report["bytes"] = json!(bytes);
    Ok(report)
}
