//! Log lines on standard error, in etcdctl's JSON form.

use super::json::JsonObjectBuilder;
use ringctl_output::stderr_line;
use ringd_rpc::http::date::timestamp;
use std::fmt::Debug;
use std::time::SystemTime;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

pub fn info(message: &str, fields: &[(&str, &str)]) {
    write("info", message, fields);
}

pub fn warn(message: &str, fields: &[(&str, &str)]) {
    write("warn", message, fields);
}

pub(super) fn fatal(message: &str, fields: &[(&str, &str)]) {
    write("fatal", message, fields);
}

/// Prints the libraries' events up to `level`.
pub fn enable(level: Level) {
    let subscriber = tracing_subscriber::fmt().with_max_level(level);
    let subscriber = subscriber.with_target(level == Level::DEBUG);
    // Fails only if --debug has already installed a logger.
    let _ = subscriber.with_writer(std::io::stderr).try_init();
}

/// Prints the client's warnings. They alone tell why a call without a timeout does not end.
pub fn enable_client_warnings() {
    let filter = Targets::new().with_target("ringd_client", Level::WARN);
    // Fails only if a logger is installed already.
    let _ = tracing_subscriber::registry()
        .with(filter)
        .with(JsonWarnings)
        .try_init();
}

struct JsonWarnings;

impl<S: Subscriber> Layer<S> for JsonWarnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = String::new();
        let mut fields = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => message = format!("{value:?}"),
            name => fields.push((name, format!("{value:?}"))),
        });
        warn(
            &message,
            &Vec::from_iter(fields.iter().map(|(name, value)| (*name, value.as_str()))),
        );
    }
}

fn write(level: &str, message: &str, fields: &[(&str, &str)]) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let line = JsonObjectBuilder::new()
        .field("level", level)
        .field("ts", &timestamp(now));
    let line = (fields.iter()).fold(line.field("msg", message), |line, (name, value)| {
        line.field(name, *value)
    });
    stderr_line!("{}", line.finish());
}
