//! The workload of each scenario.

use super::options::Options;
use super::template::RequestTemplate;
use super::workload::{ListWorkload, NodeHeartbeatWorkload, PagedListWorkload, PodChurn, SingleKeyWorkload, Workload};
use crate::flags::{invalid, require};

pub fn workload(name: &str, options: &Options) -> Result<Box<dyn Workload>, clap::Error> {
    let Options {
        keys,
        value_bytes,
        limit,
        ..
    } = *options;
    let slots = options.connections * options.streams;
    let single_keys = |templates| {
        let next = (name == "fill").then_some(0);
        Box::new(SingleKeyWorkload { templates, keys, next })
    };
    Ok(match name {
        "fill" | "put" => single_keys(vec![RequestTemplate::put(value_bytes)]),
        "get" => single_keys(vec![RequestTemplate::get(value_bytes)]),
        "mixed" => single_keys(vec![
            RequestTemplate::put(value_bytes),
            RequestTemplate::get(value_bytes),
        ]),
        "range" if options.paginate => Box::new(PagedListWorkload::new(slots, keys, options.list())),
        "range" => {
            require(limit <= keys, format!("a list of {limit} keys exceeds --keys"))?;
            let rows = if limit == 0 { keys } else { limit };
            Box::new(ListWorkload {
                templates: vec![RequestTemplate::list(options.list(), rows)],
                keys,
                part: limit,
            })
        }
        "heartbeats" => Box::new(NodeHeartbeatWorkload::new(keys, value_bytes)),
        "churn" => Box::new(PodChurn::new(slots, value_bytes)),
        "SCENARIO" => return Err(invalid("missing scenario; see --help")),
        _ => return Err(invalid(format!("unknown scenario {name:?}; see --help"))),
    })
}
