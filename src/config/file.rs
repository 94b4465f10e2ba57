//! The config file: YAML (or JSON, a subset of it) with case-insensitive flag names as keys.
//!
//! Durations are in nanoseconds, and related settings are nested. A config file overrides all flags and variables.

use super::flags::FlagType;
use super::names::{self, FlagOrFeatureGate, nearest};
use super::raw::RawConfig;
use super::yaml::{self, Entry, Node};
use super::{ConfigError, checks, input, misspellings, pitfalls};
use std::collections::BTreeMap;
use std::path::Path;

/// How deep the value of an unknown key is searched for settings. Through aliases, it could be of any size.
const UNKNOWN_DEPTH_MAX: usize = 2;

/// Reads the config file into raw flag values.
pub(crate) fn read(path: &Path) -> Result<RawConfig, ConfigError> {
    let invalid = |problem: String| ConfigError::new(format!("config file {}: {problem}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    parse(&bytes).map_err(|error| invalid(error.to_string()))
}

fn parse(bytes: &[u8]) -> Result<RawConfig, ConfigError> {
    let content = input::text(bytes).map_err(|error| ConfigError::new(error.to_string()))?;
    let document = yaml::parse(&content).map_err(|error| ConfigError::new(error.to_string()))?;
    let mut reader = ConfigFileReader::default();
    reader.raw.is_from_file = true;
    match &*document.root {
        Node::Mapping(entries) => reader.mapping("", entries),
        Node::Scalar(scalar) if scalar.is_null() => {}
        _ => {
            return Err(ConfigError::new(
                "expected a mapping of settings, such as `name: one`".to_string(),
            ));
        }
    }
    let ConfigFileReader { mut raw, unknown } = reader;
    if !unknown.is_empty() {
        let names = unknown.join(", ");
        raw.add_file_warning(format!("ignoring unknown settings: {names}"));
    }
    if let Some(line) = document.second {
        let mut ignored = content.lines().skip(line).filter_map(|text| text.split_once(':'));
        if let Some((key, _)) = ignored.find(|(key, _)| !key.contains('#') && must_not_ignore(key)) {
            let problem = format!("{} is in a second YAML document, which is not read", key.trim());
            raw.add_problem(&format!("line {line}"), format!("{problem}; remove this `---`"));
        }
        raw.add_file_warning(format!("ignoring everything after the `---` in line {line}"));
    }
    checks::finish(&mut raw)?;
    Ok(raw)
}

#[derive(Default)]
struct ConfigFileReader {
    raw: RawConfig,
    /// The config file's unknown keys, with their line numbers.
    unknown: Vec<String>,
}

impl ConfigFileReader {
    /// Reads the settings of a YAML mapping. `block` is its path with a trailing dot, or empty at the top level.
    fn mapping(&mut self, block: &str, entries: &[Entry]) {
        let mut seen: BTreeMap<String, usize> = BTreeMap::new();
        // As in etcd, the last duplicate of a key wins, and of two spellings the one that sorts last. Blocks come last,
        // so that a key that etcd reads wins over a top-level key that it ignores.
        let mut entries: Vec<&Entry> = entries.iter().collect();
        entries.sort_by_cached_key(|entry| {
            let is_block = names::is_block(&entry.key.to_ascii_lowercase());
            (is_block, !names::is_deprecated(&entry.key), &entry.key)
        });
        for entry in entries {
            let Entry { key, line, .. } = entry;
            let path = format!("{block}{}", key.to_ascii_lowercase());
            if let Some(first) = seen.insert(path.clone(), *line) {
                self.raw
                    .add_file_warning(format!("{path} is set in lines {first} and {line}; using the latter"));
            }
            self.entry(&path, entry);
        }
    }

    /// Warns about a config file key that etcd ignores at the top level. ringd applies the key, because ignoring it
    /// could turn off a security setting.
    fn warn_if_top_level(&mut self, path: &str, location: &str, setting: FlagOrFeatureGate) {
        let FlagOrFeatureGate::Flag(flag) = setting else { return };
        let advice = match names::nested_key(flag.name) {
            Some(nested) if nested != path => format!(" unless {nested} is set, which both read"),
            None if flag.name.ends_with("-crl-file") => String::new(),
            _ => return,
        };
        self.raw.add_file_warning(format!(
            "{location}: etcd ignores this key at the top level; ringd applies it{advice}"
        ));
    }

    /// Sets a flag, unless that turns off a protection which another key of the file has turned on.
    fn set(&mut self, setting: FlagOrFeatureGate, text: String, location: &str) {
        let protects = |raw: &RawConfig| match setting {
            FlagOrFeatureGate::Flag(flag) => misspellings::is_protective(flag) && raw.differs(flag),
            FlagOrFeatureGate::Gate(_) => false,
        };
        let protected = protects(&self.raw);
        self.raw.set(setting, text.into(), location);
        if protected && !protects(&self.raw) {
            let problem = "turns off what another key of the file turns on; remove one of them";
            self.raw.add_problem(location, problem);
        }
    }

    fn entry(&mut self, path: &str, entry: &Entry) {
        let line = entry.line;
        let value = &*entry.value;
        // An unknown key may only hold an anchor, whose value is read where the alias is.
        let is_template =
            entry.has_anchor && !path.contains("transport") && misspellings::intended_flag(path).is_none();
        let location = format!("line {line}: {path}");
        match (value, names::resolve_file_key(path)) {
            (Node::Scalar(scalar), _) if scalar.is_null() => {}
            (Node::Mapping(entries), _) if names::is_block(path) => self.mapping(&format!("{path}."), entries),
            (_, None) if names::is_block(path) => self
                .raw
                .add_problem(&location, "expected a mapping of settings, not a value"),
            (_, None) if !is_template && hides_setting(path, value, UNKNOWN_DEPTH_MAX) => {
                let key = path.rsplit('.').next().unwrap_or(path);
                let intended = misspellings::intended_flag(path).or_else(|| misspellings::intended_flag(key));
                let hint = intended.map(|flag| names::nested_key(flag).unwrap_or(flag));
                let hint = hint.map(|key| format!("; did you mean {key}?")).unwrap_or_default();
                let problem = format!("unknown setting, which is unsafe to ignore{hint}");
                self.raw.add_problem(&location, problem);
            }
            (_, None) => {
                let hint = nearest(path).map(|flag| format!(", did you mean {flag}?"));
                self.unknown
                    .push(format!("{path} (line {line}{})", hint.unwrap_or_default()));
            }
            (value, Some(setting)) => {
                let kind = match setting {
                    FlagOrFeatureGate::Flag(flag) => flag.kind,
                    FlagOrFeatureGate::Gate(_) => FlagType::Boolean,
                };
                if let (FlagOrFeatureGate::Flag(flag), Node::Scalar(scalar)) = (setting, value)
                    && let Some(warning) = pitfalls::of_number_in_file(flag, &scalar.text)
                {
                    self.raw.add_file_warning(format!("{location}: {warning}"));
                }
                match text(kind, value) {
                    Some(text)
                        if text.is_empty()
                            && matches!(kind, FlagType::Boolean | FlagType::Integer | FlagType::Duration) => {}
                    Some(text) => {
                        self.raw.warn_if_deprecated(path, &location, setting);
                        self.warn_if_top_level(path, &location, setting);
                        self.set(setting, text, &location);
                    }
                    None => self.raw.add_problem(&location, "expected a value or a list of values"),
                }
            }
        }
    }
}

fn must_not_ignore(key: &str) -> bool {
    misspellings::intended_flag(key).is_some() || misspellings::is_about_security(key)
}

/// Whether an unknown key, or one up to `depth` levels below it, seems to turn a protection on or to select the data.
fn hides_setting(key: &str, value: &Node, depth: usize) -> bool {
    match value {
        Node::Scalar(scalar) if scalar.is_null() || scalar.text.is_empty() || scalar.boolean() == Some(false) => false,
        Node::List(items) if items.is_empty() => false,
        Node::Mapping(entries) if depth > 0 => {
            let hides = |entry: &Entry| {
                hides_setting(&entry.key, &entry.value, depth - 1) || hides_setting(key, &entry.value, 0)
            };
            entries.iter().any(hides)
        }
        _ => must_not_ignore(key),
    }
}

/// Converts a YAML value to the equivalent command-line value.
fn text(kind: FlagType, value: &Node) -> Option<String> {
    match value {
        Node::Scalar(scalar) => Some(match (kind, yaml::integer(&scalar.text), scalar.boolean()) {
            (FlagType::Duration, Some(nanoseconds), _) => format!("{nanoseconds}ns"),
            (FlagType::Boolean, _, Some(value)) => value.to_string(),
            _ => scalar.text.clone(),
        }),
        // Reject nested lists: through YAML aliases they could expand to any size.
        Node::List(items) if items.iter().any(|item| matches!(**item, Node::List(_))) => None,
        Node::List(items) => {
            let raw: Option<Vec<String>> = items.iter().map(|item| text(kind, item)).collect();
            raw.map(|raw| raw.join(","))
        }
        Node::Mapping(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<RawConfig, String> {
        parse(text.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn reads_yaml_and_json() {
        let yaml = "name: m\nlisten-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\nmax-wals: 7\n\
                    grpc-keepalive-interval: 5000000000\nclient-transport-security:\n  cert-file:\n  auto-tls: false\n";
        let raw = read(yaml).unwrap();
        assert_eq!(raw.get("name"), "m");
        assert_eq!(raw.get("max-wals"), "7");
        assert_eq!(raw.get("grpc-keepalive-interval"), "5000000000ns");
        assert_eq!(raw.warnings, [""; 0]);
        assert_eq!(read("{\"name\": \"j\"}").unwrap().get("name"), "j");
        assert_eq!(read("").unwrap().get("name"), "default");
        assert!(read("[1]").is_err());
    }

    #[test]
    fn numbers_and_booleans_parse_like_etcd() {
        for (line, flag, expected) in [
            (
                "quota-backend-bytes: 8.589934592e+09",
                "quota-backend-bytes",
                "8589934592",
            ),
            (
                "quota-backend-bytes: 8_589_934_592",
                "quota-backend-bytes",
                "8589934592",
            ),
            ("pre-vote: off", "pre-vote", "false"),
            ("strict-reconfig-check: No", "strict-reconfig-check", "false"),
            ("initial-cluster-token: 010", "initial-cluster-token", "010"),
            ("Data-Dir: /x", "data-dir", "/x"),
            ("log-outputs: [stdout, /x]", "log-outputs", "stdout,/x"),
            ("log-level: ''", "log-level", "info"),
            ("corrupt-check-time: '5000'", "corrupt-check-time", "5000ns"),
            ("corrupt-check-time: 5s", "corrupt-check-time", "5s"),
        ] {
            assert_eq!(read(line).unwrap().get(flag), expected, "{line}");
        }
        let error = read("name: a\nmax-wals: 1.5\npre-vote: maybe\n").unwrap_err();
        assert!(error.contains("line 2: max-wals: \"1.5\""), "{error}");
        assert!(error.contains("line 3: pre-vote: \"maybe\""), "{error}");
    }

    #[test]
    fn nested_keys_map_to_flags() {
        let yaml = "discovery-config:\n  token: t\n  client:\n    endpoints: [http://a:1, http://b:2]\n    \
                    dial-timeout: 7000000000\nsocket-options:\n  reuse-port: true\n";
        let raw = read(yaml).unwrap();
        assert_eq!(raw.get("discovery-token"), "t");
        assert_eq!(raw.get("discovery-endpoints"), "http://a:1,http://b:2");
        assert_eq!(raw.get("discovery-dial-timeout"), "7000000000ns");
        assert_eq!(raw.get("socket-reuse-port"), "true");
        assert_eq!(raw.warnings, [""; 0]);
        let error = read("socket-options: true").unwrap_err();
        assert!(error.starts_with("line 1: socket-options: "), "{error}");
        let raw = read(&yaml.replace("    dial", "    auth:\n      username: root\n    dial"));
        assert_eq!(raw.unwrap().get("discovery-user"), "root");
    }

    #[test]
    fn deprecated_names_apply_but_current_names_win() {
        let yaml = "max-learners: 3\nexperimental-max-learners: 2\nexperimental-initial-corrupt-check: true\n";
        let raw = read(yaml).unwrap();
        assert_eq!(raw.get("max-learners"), "3");
        assert!(raw.gates.is_enabled("InitialCorruptCheck"));
        assert!(raw.warnings[0].starts_with("line 3: experimental-initial-corrupt-check"));
    }

    #[test]
    fn ignored_keys_are_reported_with_their_line() {
        let raw = read("max_wals: 1\nname: a\nproxy: off\nenable-v2:\nname: b\n---\nname: c\n").unwrap();
        assert_eq!(raw.get("name"), "b");
        let expected = [
            "config file: name is set in lines 2 and 5; using the latter",
            "config file: ignoring unknown settings: max_wals (line 1, did you mean max-wals?), \
             proxy (line 3)",
            "config file: ignoring everything after the `---` in line 6",
        ];
        assert_eq!(raw.warnings, expected);
    }

    #[test]
    fn merge_keys_have_etcds_precedence() {
        let anchors = "a: &a {name: a, max-wals: 1}\nb: &b {name: b, max-txn-ops: 2}\nc: &c {<<: *a, name: c}\n";
        for (rest, expected) in [
            ("<<: *a", ["a", "1", "128"]),
            ("<<: [*b, *a]", ["b", "1", "2"]),
            ("<<: *c", ["c", "1", "128"]),
            ("<<: *a\n<<: *b", ["b", "1", "2"]),
            ("<<: *a\nname: own", ["own", "1", "128"]),
            ("name: own\n<<: *a", ["a", "1", "128"]),
            ("<<: {name: inline}", ["inline", "5", "128"]),
            ("'<<': *a", ["default", "5", "128"]),
            ("k: &k name\n*k : aliased", ["aliased", "5", "128"]),
        ] {
            let raw = read(&format!("{anchors}{rest}\n")).unwrap();
            let found = ["name", "max-wals", "max-txn-ops"].map(|flag| raw.get(flag));
            assert_eq!(found, expected, "{rest}");
            let warns = raw.warnings.iter().any(|warning| warning.contains("using the latter"));
            assert_eq!(warns, rest.starts_with("name: own"), "{rest}");
        }
        let shared = "client-transport-security: &tls {cert-file: c, key-file: k}\n\
                      peer-transport-security: {<<: *tls, key-file: p}\n";
        let raw = read(shared).unwrap();
        assert_eq!(
            ["peer-cert-file", "peer-key-file"].map(|flag| raw.get(flag)),
            ["c", "p"]
        );
        assert_eq!(raw.warnings, [""; 0]);
        assert!(
            read("<<: text")
                .unwrap_err()
                .contains("line 1: `<<` requires a mapping")
        );
        assert!(read("log-outputs: [[a, b]]").is_err());
    }

    #[test]
    fn top_level_keys_that_etcd_ignores_apply_with_a_warning() {
        for (key, value) in [
            ("client-cert-auth", "true"),
            ("peer-cert-file", "x"),
            ("client-crl-file", "x"),
            ("discovery-token", "x"),
        ] {
            let raw = read(&format!("{key}: {value}")).unwrap();
            assert_eq!(raw.get(key), value);
            let expected = format!("line 1: {key}: etcd ignores this key at the top level; ringd applies it");
            assert!(raw.warnings[0].contains(&expected), "{:?}", raw.warnings);
        }
        let both = read("trusted-ca-file: top\nclient-transport-security: {trusted-ca-file: nested}").unwrap();
        assert_eq!(both.get("trusted-ca-file"), "nested");
    }

    #[test]
    fn transport_security_blocks_map_to_flags() {
        let raw = read("client-transport-security:\n  client-cert-auth: true\n").unwrap();
        assert_eq!(raw.get("client-cert-auth"), "true");
        let raw = read("peer-transport-security:\n  cert-file: x\n").unwrap();
        assert_eq!(raw.get("peer-cert-file"), "x");
    }
}
