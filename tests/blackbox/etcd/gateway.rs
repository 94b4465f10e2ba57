//! Compares the JSON gateway with etcd 3.7.5. Status, headers and body must match, except for member-specific ids,
//! sizes and log positions.

use base64::prelude::{BASE64_STANDARD, Engine};
use std::process::Command;
use support::{
    certificates::{CertificateAuthority, TlsFiles, as_args},
    http::{HttpResponse, exchange_until, request, send_raw, status_with_tls},
    server::{Program, Server, tool},
};

const MEMBER_SPECIFIC_FIELDS: [&str; 9] = [
    "cluster_id",
    "member_id",
    "leader",
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
];

/// The program under test and etcd, which receive the same requests.
struct ComparedServers {
    subject: Server,
    reference: Server,
}

impl ComparedServers {
    fn start(arguments: &[&str]) -> Self {
        // That is etcd's default, which a later flag replaces.
        let flags = [&["--cors=*"], arguments].concat();
        Self {
            subject: Server::start(Program::subject(), &flags),
            reference: Server::reference(arguments),
        }
    }

    /// Sends a request with the extra header lines `fields` to both servers, and asserts that the responses match.
    fn send(&self, method: &str, path: &str, fields: &str, body: &str) -> HttpResponse {
        let [ours, theirs] = [&self.subject, &self.reference].map(|server| {
            let head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{fields}");
            let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
            normalize(send_raw(&server.address(), method, request.as_bytes()), server)
        });
        assert_eq!(ours, theirs, "{method} {path} {fields:?} {body:.300}");
        ours
    }

    fn post(&self, path: &str, body: &str) -> HttpResponse {
        self.send("POST", path, "", body)
    }
}

fn normalize(response: HttpResponse, server: &Server) -> HttpResponse {
    let mut response = response.comparable();
    response.body = normalize_text(&response.body, server);
    response
}

/// Masks member-specific values, and removes the whitespace variations that Go's protobuf adds to error texts and after
/// commas, based on the binary's hash, to discourage exact comparisons.
pub(super) fn normalize_text(body: &str, server: &Server) -> String {
    let body = body.replace('\u{a0}', " ").replace(", \"", ",\"").replace(", {", ",{");
    let mut body = body
        .replace(&server.address(), "CLIENTS")
        .replace(&server.peer_address(), "PEERS")
        .replace(server.name(), "NAME");
    for name in MEMBER_SPECIFIC_FIELDS {
        let mut rest = std::mem::take(&mut body);
        let key = format!("\"{name}\":\"");
        while let Some((before, value)) = rest.split_once(&key) {
            let after = value.trim_start_matches(|letter: char| letter.is_ascii_digit());
            body.push_str(&format!("{before}{key}OWN"));
            rest = after.to_string();
        }
        body.push_str(&rest);
    }
    body
}

#[test]
fn json_responses_match_etcd() {
    let pair = ComparedServers::start(&[]);
    let txn = r#"{"compare":[{"key":"Zm9v","target":"VERSION","version":"0"}],
        "success":[{"request_put":{"key":"Zm9v","value":"YQ=="}}],
        "failure":[{"requestRange":{"key":"Zm9v"}},
            {"request_txn":{"success":[{"request_delete_range":{"key":"YQ==","prev_kv":true}}]}}]}"#;
    let calls = [
        ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
        ("kv/put", r#"{"key":"YQ==","value":"-_8","prevKv":true}"#),
        ("kv/put", r#"{"key":"YQ==","value":"/+8=","prev_kv":true}"#),
        ("kv/put", r#"{"key":"YQ==","lease":77}"#),
        ("kv/put", "{}"),
        ("kv/range", r#"{"key":"Zm9v"}"#),
        (
            "kv/range",
            r#"{"key":"AA==","range_end":"AA==","sort_order":"DESCEND","sort_target":"KEY","limit":"1"}"#,
        ),
        ("kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#),
        ("kv/range", r#"{"key":"eA==","revision":100}"#),
        ("kv/txn", txn),
        ("kv/txn", "{}"),
        ("kv/txn", r#"{"success":[{}]}"#),
        ("kv/deleterange", r#"{"key":"Zm9v","prev_kv":true}"#),
        ("kv/deleterange", r#"{"key":"Zm9v"}"#),
        ("kv/compaction", r#"{"revision":"3"}"#),
        ("kv/compaction", r#"{"revision":"3"}"#),
        ("kv/range", r#"{"key":"eA==","revision":1}"#),
        ("lease/grant", r#"{"ID":"77","TTL":1000}"#),
        ("lease/grant", r#"{"ID":"77","TTL":1000}"#),
        ("kv/put", r#"{"key":"YQ==","lease":77}"#),
        ("kv/lease/timetolive", r#"{"ID":"78","keys":true}"#),
        ("lease/leases", "{}"),
        ("kv/lease/leases", ""),
        ("lease/revoke", r#"{"ID":"77"}"#),
        ("kv/lease/revoke", r#"{"ID":"77"}"#),
        ("cluster/member/list", "{}"),
        ("cluster/member/remove", r#"{"ID":"12"}"#),
        ("cluster/member/promote", r#"{"ID":"12"}"#),
        ("cluster/member/add", "{}"),
        ("maintenance/status", "{}"),
        (
            "maintenance/alarm",
            r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":"5"}"#,
        ),
        ("maintenance/alarm", r#"{"action":1,"alarm":2,"memberID":5}"#),
        (
            "maintenance/alarm",
            r#"{"action":"DEACTIVATE","alarm":"NOSPACE","memberID":"5"}"#,
        ),
        ("maintenance/hashkv", "{}"),
        ("maintenance/hashkv", r#"{"revision":"1000"}"#),
        ("maintenance/defragment", "{}"),
        ("maintenance/transfer-leadership", r#"{"targetID":"4"}"#),
        ("maintenance/downgrade", r#"{"action":"VALIDATE","version":"3.9"}"#),
        ("lease/grant", r#"{"ID":"79","TTL":1000}"#),
        ("lock/lock", r#"{"name":"bg==","lease":"78"}"#),
        ("lock/lock", r#"{"name":"bg==","lease":"79"}"#),
        ("lock/unlock", r#"{"key":"bi80Zg=="}"#),
        ("election/leader", r#"{"name":"bg=="}"#),
        ("election/campaign", r#"{"name":"bg==","value":"dg==","lease":"79"}"#),
        ("election/leader", r#"{"name":"bg=="}"#),
        ("election/proclaim", r#"{"leader":{"key":"bi80Zg==","rev":"3"}}"#),
        ("election/proclaim", "{}"),
        ("election/resign", "{}"),
    ];
    let statuses = calls.map(|(path, body)| pair.post(&format!("/v3/{path}"), body).status);
    assert!(
        statuses.iter().filter(|status| **status == 200).count() > 20,
        "{statuses:?}"
    );
}

/// Valid and invalid request bodies, from errors in the outer syntax to errors in field values.
const JSON_BODIES: &[&str] = &[
    "",
    " \n",
    "null",
    "5",
    "-",
    "[]",
    "\"\"",
    "true",
    "{",
    "}",
    "{}{",
    "{\"key\"",
    "{\"key\":",
    "{\"key\":\"Zm9v\"",
    "{\"key\":\"Zm9v\",}",
    "{\"key\":\"Zm9v\"} and more",
    "{key:1}",
    "{'key':1}",
    "{\"key\" 1}",
    "{\"key\":\"Zm9v\" \"limit\":1}",
    "{\"key\":nul}",
    "{\"key\":null}",
    "{\"key\":5}",
    "{\"key\":[]}",
    "{\"key\":{}}",
    "{\"key\":\"%%\"}",
    "{\"key\":\"Z\"}",
    "{\"key\":\"Zm9\"}",
    "{\"key\":\"Zm8\"}",
    "{\"key\":\"Zm8=\"}",
    "{\"key\":\"Zm8==\"}",
    "{\"key\":\"Zh==\"}",
    "{\"key\":\"Z-/=\"}",
    "{\"key\":\"\\u005am9v\"}",
    "{\"key\":\"\\x\"}",
    "{\"key\":\"\\u00g0\"}",
    "{\"key\":\"\u{1}\"}",
    "{\"key\":\"Zm9v\",\"key\":\"Zm9v\"}",
    "{\"key\":\"Zm9v\",\"range_end\":\"\",\"rangeEnd\":\"\"}",
    "{\"key\":\"Zm9v\",\"nothing\":{\"a\":[1,{\"b\":null}]},\"limit\":1}",
    "{\"key\":\"Zm9v\",\"nothing\":{\"a\":[1,{\"b\":null]},\"limit\":1}",
    "{\"key\":\"Zm9v\",\"limit\":01}",
    "{\"key\":\"Zm9v\",\"limit\":1.}",
    "{\"key\":\"Zm9v\",\"limit\":1.0}",
    "{\"key\":\"Zm9v\",\"limit\":1.5}",
    "{\"key\":\"Zm9v\",\"limit\":1e1}",
    "{\"key\":\"Zm9v\",\"limit\":1e}",
    "{\"key\":\"Zm9v\",\"limit\":\"1e1\"}",
    "{\"key\":\"Zm9v\",\"limit\":\"\"}",
    "{\"key\":\"Zm9v\",\"limit\":\" 1\"}",
    "{\"key\":\"Zm9v\",\"limit\":\"x\"}",
    "{\"key\":\"Zm9v\",\"limit\":true}",
    "{\"key\":\"Zm9v\",\"limit\":9223372036854775807}",
    "{\"key\":\"Zm9v\",\"limit\":9223372036854775808}",
    "{\"key\":\"Zm9v\",\"limit\":1e400}",
    "{\"key\":\"Zm9v\",\"serializable\":\"true\"}",
    "{\"key\":\"Zm9v\",\"serializable\":1}",
    "{\"key\":\"Zm9v\",\"sort_order\":\"NONE_SUCH\"}",
    "{\"key\":\"Zm9v\",\"sort_order\":1}",
    "{\"key\":\"Zm9v\",\"sort_order\":7}",
    "{\"key\":\"Zm9v\",\"sort_order\":true}",
    "\n\n {\"é\":1,\n  \"key\":7}",
    "{\"key\":\u{e9}}",
    "{\"key\":\u{7f}}",
    "{\"key\":'}",
    "{\"key\":\\}",
];

#[test]
fn json_parsing_matches_etcd() {
    let pair = ComparedServers::start(&[]);
    pair.post("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    for text in JSON_BODIES {
        pair.post("/v3/kv/range", text);
    }
    for text in [
        r#"{"compare":[{"version":1,"lease":1}]}"#,
        r#"{"success":[{"request_range":[]}]}"#,
        r#"{"success":[null]}"#,
    ] {
        pair.post("/v3/kv/txn", text);
    }
}

#[test]
fn methods_paths_and_headers_match_etcd() {
    let pair = ComparedServers::start(&[]);
    for method in ["GET", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS"] {
        pair.send(method, "/v3/kv/range", "", "");
        pair.send(method, "/v3/kv/nothing", "", "");
    }
    let paths = [
        "/v3",
        "/v3/",
        "/v3?a=b",
        "/v3/kv",
        "/v3/kv/range/",
        "/v3/kv//range",
        "/v3/kv/%72ange?key=YQ==",
        "/v3/KV/range",
        "/v3beta/kv/range",
        "/v3beta/",
        "/v3alpha/kv/range",
        "/v4/kv/range",
        "/etcdserverpb.KV/Range",
    ];
    for path in paths {
        pair.post(path, r#"{"key":"YQ=="}"#);
    }
    let fields = [
        "Content-Type: text/plain\r\n",
        "Content-Type: application/grpc\r\n",
        "Accept: text/html\r\n",
        "Authorization: nobody\r\n",
        "Authorization: Bearer nobody\r\n",
        "Grpc-Timeout: 5S\r\n",
        "Grpc-Timeout: soon\r\n",
        "Grpc-Metadata-HasLeader: true\r\n",
    ];
    for field in fields {
        pair.send("POST", "/v3/kv/range", field, r#"{"key":"YQ=="}"#);
    }
}

#[test]
fn disabled_gateway_returns_404() {
    let pair = ComparedServers::start(&["--enable-grpc-gateway=false"]);
    for path in ["/v3", "/v3/", "/v3/kv/range", "/v3beta/kv/range"] {
        assert_eq!(pair.post(path, "{}").status, 404);
    }
}

/// The JSON response needs several socket writes, and one key-value is larger than any chunk of it.
#[test]
fn large_responses_match_etcd() {
    let pair = ComparedServers::start(&[]);
    let value = |length: usize| "QUJD".repeat(length / 3);
    for key in 0..20 {
        let value = value(if key == 7 { 1_400_000 } else { 20_000 });
        let key = format!("{key:02}");
        pair.post("/v3/kv/put", &format!(r#"{{"key":"aa{key}","value":"{value}"}}"#));
    }
    let all = pair.post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#);
    assert!(
        all.body.len() > 2_300_000 && all.body.ends_with(r#""count":"20"}"#),
        "{}",
        all.body.len()
    );
    let too_long = format!(r#"{{"key":"YQ==","value":"{}"}}"#, value(1_600_000));
    assert_eq!(pair.post("/v3/kv/put", &too_long).status, 400);
    assert_eq!(request(&pair.subject.address(), "GET", "/health").status, 200);
}

/// Includes CVE-2018-1098 and CVE-2018-1099: requests for a host that is not whitelisted.
#[test]
fn cors_and_host_whitelist_match_etcd() {
    let pair = ComparedServers::start(&["--cors=http://a:1,https://b:2", "--host-whitelist=x,::1,127.0.0.1"]);
    let mut allowed = Vec::new();
    for origin in ["http://a", "http://a:12", "*", "null", ""] {
        for line in ["OPTIONS /version", "GET /version", "POST /v3/kv/range"] {
            let request = format!("{line} HTTP/1.1\r\nHost: x\r\nOrigin: {origin}\r\nConnection: close\r\n\r\n");
            let [ours, theirs] =
                [&pair.subject, &pair.reference].map(|server| send_raw(&server.address(), "GET", request.as_bytes()));
            // etcd serves the request, and only keeps the page from reading the response.
            assert!(
                ours.status == 403 || Program::subject() == Program::Reference,
                "{line} from {origin}"
            );
            for response in [ours, theirs] {
                assert_eq!(response.field("access-control-allow-origin"), None);
            }
        }
    }
    for origin in ["http://a:1", "https://b:2"] {
        let field = format!("Origin: {origin}\r\n");
        for method in ["OPTIONS", "GET"] {
            let response = pair.send(method, "/version", &field, "");
            allowed.extend(response.field("access-control-allow-origin").map(String::from));
        }
        pair.send("POST", "/v3/kv/range", &field, r#"{"key":"YQ=="}"#);
    }
    assert_eq!(allowed, ["http://a:1", "http://a:1", "https://b:2", "https://b:2"]);
    let hosts = [
        ("x", 200),
        ("x:80", 200),
        ("x:", 200),
        ("[::1]:80", 200),
        ("::1", 200),
        ("[::1]", 421),
        ("y", 421),
        ("X", 421),
        ("x.y:80", 421),
        ("", 421),
        ("a:b:c", 421),
    ];
    for (host, status) in hosts {
        for line in [
            "GET /version",
            "GET http://x/version",
            "GET http://y:1/version",
            "OPTIONS /v3/",
        ] {
            let [ours, theirs] = [&pair.subject, &pair.reference].map(|server| {
                let request =
                    format!("{line} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://a:1\r\nConnection: close\r\n\r\n");
                normalize(send_raw(&server.address(), "GET", request.as_bytes()), server)
            });
            assert_eq!(ours, theirs, "{line} of {host:?}");
            if line == "GET /version" {
                assert_eq!(ours.status, status, "{host:?}");
            }
        }
    }
}

/// DNS rebinding is not possible over TLS: the certificate would not match the host name.
#[test]
fn host_whitelist_does_not_apply_over_tls() {
    let authority = CertificateAuthority::new("authority");
    let certificate = authority.certify("friend");
    let files = TlsFiles::of(&authority, &certificate);
    let hosts = vec!["--host-whitelist=x".to_string()];
    let server = Server::start(Program::subject(), &as_args(&[files.for_clients(), hosts].concat()));
    let status = status_with_tls(&server.address(), &authority.client(Some(&certificate)), "/version");
    assert!(status.expect("a response").contains("200"));
}

/// Reads the first `count` lines of a streaming response, then disconnects.
fn lines(server: &Server, path: &str, body: &str, count: usize) -> Vec<String> {
    let length = body.len();
    let request = format!("POST /v3/{path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{body}");
    let text = exchange_until(&server.address(), request.as_bytes(), |response| {
        response
            .split(|byte| *byte == b'\n')
            .filter(|line| line.starts_with(b"{"))
            .count()
            >= count
            && response.ends_with(b"}\n\r\n")
    });
    let text = String::from_utf8(text).expect("a UTF-8 response");
    assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
    let lines = text.lines().filter(|line| line.starts_with('{'));
    lines.map(|line| normalize_text(line, server)).collect()
}

/// Each message of a stream is one line, sent as soon as it is available.
#[test]
fn streaming_responses_match_etcd() {
    let pair = ComparedServers::start(&[]);
    for (key, value) in [("YQ==", "MQ=="), ("YQ==", "Mg=="), ("Yg==", "Mw==")] {
        pair.post("/v3/kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#));
    }
    pair.post("/v3/lease/grant", r#"{"ID":"77","TTL":1000}"#);
    pair.post(
        "/v3/election/campaign",
        r#"{"name":"bg==","value":"dg==","lease":"77"}"#,
    );
    let both = |path: &str, body: &str, count: usize| {
        let ours = lines(&pair.subject, path, body, count);
        assert_eq!(ours, lines(&pair.reference, path, body, count), "{path} {body}");
        ours
    };
    let events = both("watch", r#"{"create_request":{"key":"YQ==","start_revision":"2"}}"#, 2);
    assert!(events[1].contains(r#""value":"Mg==""#), "{events:?}");
    // Several watch requests in one HTTP body.
    let requests = r#"{"createRequest":{"key":"Yg==","startRevision":1,"prev_kv":true}}
        {"create_request":{"key":"Yg==","watch_id":"7","start_revision":100}}{"cancel_request":{"watch_id":7}}"#;
    both("watch", requests, 4);
    both("election/observe", r#"{"name":"bg=="}"#, 1);
    // Streams that end on their own are compared in full.
    for (path, body) in [
        ("lease/keepalive", r#"{"ID":"77"}"#),
        ("lease/keepalive", r#"{"ID":"77"}{"ID":78} {"ID":"77"}"#),
        ("lease/keepalive", ""),
    ] {
        pair.post(&format!("/v3/{path}"), body);
    }
    // Streams that require a token once authentication is enabled.
    for (path, body) in [
        ("user/add", r#"{"name":"root","password":"x"}"#),
        ("role/add", r#"{"name":"root"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", "{}"),
    ] {
        assert_eq!(pair.post(&format!("/v3/auth/{path}"), body).status, 200);
    }
    for path in ["lease/keepalive", "maintenance/snapshot", "election/observe"] {
        pair.post(&format!("/v3/{path}"), r#"{"ID":"77"}"#);
    }
    both("watch", r#"{"create_request":{"key":"YQ=="}}"#, 1);
}

/// The concatenated blobs form a snapshot file that etcdutl accepts.
#[test]
fn snapshot_streams_as_json_lines() {
    let server = Server::start(Program::subject(), &[]);
    let response = send_raw(
        &server.address(),
        "POST",
        b"POST /v3/maintenance/snapshot HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}",
    );
    assert_eq!(response.status, 200);
    let mut file = Vec::new();
    for line in response.body.lines() {
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let blob = line["result"]["blob"].as_str().expect("a blob");
        file.extend(BASE64_STANDARD.decode(blob).expect("base64"));
    }
    let directory = support::TestDirectory::create().expect("a directory");
    let path = directory.path().join("backup.db");
    std::fs::write(&path, file).expect("the file");
    let mut command = Command::new(tool("reference/etcdutl"));
    let output = command
        .args(["snapshot", "status"])
        .arg(path)
        .output()
        .expect("etcdutl");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
