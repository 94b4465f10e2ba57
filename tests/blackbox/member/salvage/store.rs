//! A killed member with a known history, and ways to corrupt and salvage its files.

use crate::compression::object;
use crate::ringctl::{command, ringctl, text};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use support::grpc::Channel;
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};
use support::{block_on, etcd, incompressible};

pub const PAGE: usize = 8192;
pub const INCOMPLETE: i32 = 7;
pub const LEASE: i64 = 0x77;
pub const NEW_PASSWORD: &str = "new password";
const FLAGS: [&str; 2] = ["--unsafe-no-fsync", "--bcrypt-cost=4"];
/// More than the tests write to the WAL.
const WAL_BYTES: usize = 1 << 20;

/// The value and lease of each key.
pub type Keys = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

pub fn base64(value: &Value) -> Vec<u8> {
    BASE64_STANDARD
        .decode(value.as_str().expect("a string"))
        .expect("base64")
}

pub fn pod(number: usize) -> String {
    format!("/registry/pods/a/web-{number:03}")
}

pub fn secret(number: usize) -> String {
    format!("/registry/secrets/{number}\n\x1b")
}

pub fn secret_value(number: usize) -> Vec<u8> {
    incompressible(("secret", number), 1500)
}

pub fn put_if(compare: pb::Compare, put: pb::PutRequest) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![etcd::operation(Request::RequestPut(put))],
        failure: Vec::new(),
    }
}

pub fn value_is(key: &str, value: Vec<u8>) -> pb::Compare {
    pb::Compare {
        key: key.to_string().into(),
        target: pb::compare::CompareTarget::Value as i32,
        target_union: Some(pb::compare::TargetUnion::Value(value.into())),
        ..Default::default()
    }
}

/// A member's keys, according to the responses to its writes.
#[derive(Default)]
pub struct Model {
    pub keys: Keys,
    /// The revision of each key's last put or deletion.
    pub written: BTreeMap<Vec<u8>, i64>,
    pub revision: i64,
}

struct Writer<'m> {
    channel: Channel,
    root: AuthTokenClient,
    model: &'m mut Model,
}

impl<'m> Writer<'m> {
    async fn login(server: &Server, model: &'m mut Model) -> Writer<'m> {
        let channel = server.channel().await;
        let root = AuthTokenClient::login(&channel, "root", "root").await.expect("a login");
        Writer { channel, root, model }
    }

    async fn call(&self, method: &str, request: &impl prost::Message) {
        (self.root.call::<()>(&self.channel, method, request).await).expect(method);
    }

    /// Applies a transaction that has only puts and deletions of single keys.
    async fn write(&mut self, txn: pb::TxnRequest) {
        let response: pb::TxnResponse = self.root.call(&self.channel, etcd::TXN, &txn).await.expect("a write");
        self.model.revision = response.header.expect("a header").revision;
        for operation in txn.success.iter().filter(|_| response.succeeded) {
            let key = match &operation.request {
                Some(Request::RequestPut(put)) => {
                    (self.model.keys).insert(put.key.to_vec(), (put.value.to_vec(), put.lease));
                    &put.key
                }
                Some(Request::RequestDeleteRange(delete)) if self.model.keys.remove(&delete.key[..]).is_some() => {
                    &delete.key
                }
                _ => continue,
            };
            self.model.written.insert(key.to_vec(), self.model.revision);
        }
    }

    async fn write_all(&mut self, requests: impl Iterator<Item = Request>) {
        let success = requests.map(etcd::operation).collect();
        let txn = etcd::txn_of(success);
        self.write(txn).await;
    }

    /// Writes small keys of which later rounds touch fewer, and updates and deletes some others.
    async fn round(&mut self, round: usize) {
        for group in (0..40).step_by(1 + 5 * round) {
            let put = |number| pb::PutRequest {
                lease: if number % 7 == 0 { LEASE } else { 0 },
                ..etcd::put(
                    format!("small/{group}/{number}"),
                    incompressible((group, number, round), 100),
                )
            };
            self.write_all((0..10).map(put).map(Request::RequestPut)).await;
        }
        for number in (0..48).step_by(1 + 7 * round) {
            let written = self.model.written.get(pod(number).as_bytes());
            let unchanged = etcd::mod_revision_is(pod(number), written.copied().unwrap_or(0));
            (self.write(put_if(unchanged, etcd::put(pod(number), object(number, round, 3000))))).await;
        }
        let deletions = (0..6).map(|group| etcd::delete(format!("small/{}/{round}", 7 * group + round)));
        self.write_all(deletions.map(Request::RequestDeleteRange)).await;
        for (name, value) in [("taken", secret_value(round)), ("refused", secret_value(99))] {
            let put = etcd::put(format!("{name}/{round}"), "yes");
            self.write(put_if(value_is(&secret(round), value), put)).await;
        }
    }

    async fn begin(&mut self) {
        let grant = etcd::grant_lease(LEASE, 100_000);
        self.call(etcd::LEASE_GRANT, &grant).await;
        self.call(etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: "reader".into() })
            .await;
        (self.call(
            etcd::ROLE_GRANT_PERMISSION,
            &users::permit("reader", Type::Read, "small/", "small0"),
        ))
        .await;
        for name in ["ann", "bob"] {
            self.call(etcd::USER_ADD, &users::user(name, name)).await;
            self.call(etcd::USER_GRANT_ROLE, &users::grant(name, "reader")).await;
        }
        let secrets = (0..12).map(|number| etcd::put(secret(number), secret_value(number)));
        let long = etcd::put("long key ".repeat(200), "value");
        self.write_all(secrets.chain([long]).map(Request::RequestPut)).await;
        self.round(0).await;
    }
}

/// A member that was restored after round 0, so that its WAL lacks those values. It has a checkpoint after round 1,
/// and round 2 and the deletion of the user bob are only in its WAL.
pub struct Store {
    pub server: Server,
    pub model: Model,
    pub checkpoint_revision: i64,
    pub pages: Vec<u8>,
    /// The written part of the only WAL segment.
    pub wal: Vec<u8>,
}

impl Store {
    pub fn new() -> Store {
        let (mut first, mut model) = (Server::start(Program::Ringd, &FLAGS), Model::default());
        block_on(async {
            users::enable(&first.channel().await).await;
            Writer::login(&first, &mut model).await.begin().await;
        });
        assert!(first.stop().success());
        let mut server = Server::prepare(Program::Ringd, &FLAGS);
        let (source, data) = (first.page_file(), server.data_directory());
        ringctl(&[
            "snapshot",
            "restore",
            text(&source),
            "--data-dir",
            text(&data),
            "--keep-revisions",
        ]);
        server.restart();
        let (address, endpoint) = (server.address(), "--endpoints");
        ringctl(&[
            endpoint,
            &address,
            "--user=root:root",
            "quota",
            "set",
            "/limited/",
            "--keys=1",
        ]);
        block_on(async { Writer::login(&server, &mut model).await.round(1).await });
        assert!(server.stop().success());
        let checkpoint_revision = model.revision;
        let pages = fs::read(server.page_file()).expect("the page file");
        server.hold_checkpoints(true);
        server.restart();
        block_on(async {
            let mut writer = Writer::login(&server, &mut model).await;
            (writer.call(etcd::USER_DELETE, &pb::AuthUserDeleteRequest { name: "bob".into() })).await;
            writer.round(2).await;
        });
        server.kill();
        server.hold_checkpoints(false);
        let mut wal = vec![0; WAL_BYTES];
        let file = fs::File::open(segment(&server)).expect("the segment");
        file.read_exact_at(&mut wal, 0).expect("a read");
        let end = wal.iter().rposition(|byte| *byte != 0).expect("records") + 1;
        wal.truncate(end.next_multiple_of(4096));
        Store {
            pages,
            server,
            model,
            checkpoint_revision,
            wal,
        }
    }

    /// Gives the files their original content with these changes.
    pub fn corrupt(&self, change: impl FnOnce(&mut [u8], &mut [u8])) {
        let (mut pages, mut wal) = (self.pages.clone(), self.wal.clone());
        change(&mut pages, &mut wal);
        fs::write(self.server.page_file(), pages).expect("the page file is changed");
        let file = fs::File::options().write(true).open(segment(&self.server));
        file.expect("the segment").write_all_at(&wal, 0).expect("a write");
    }

    pub fn salvage(&self, flags: &[&str]) -> Salvaged {
        salvage(&self.server.data_directory(), flags)
    }

    /// Asserts that each key is as the member had it, or is covered by the report. Returns the number that are not.
    pub fn check(&self, salvaged: &Salvaged) -> usize {
        let (found, mut wrong) = (salvaged.keys(), 0);
        let named = [salvaged.names("lost"), salvaged.names("uncertain")].concat();
        assert!(
            found
                .keys()
                .all(|key| self.model.written.contains_key(key) || named.contains(key))
        );
        for (key, revision) in &self.model.written {
            if found.get(key) != self.model.keys.get(key) {
                let covers = |loss: &Value| (loss["first"].as_i64()..=loss["last"].as_i64()).contains(&Some(*revision));
                let is_reported = named.contains(key)
                    || salvaged.losses("revisions").any(covers)
                    || *revision > self.checkpoint_revision && salvaged.losses("entries").count() > 0;
                assert!(
                    is_reported,
                    "{} of revision {revision}: {salvaged:?}",
                    key.escape_ascii()
                );
                wrong += 1;
            }
        }
        wrong
    }
}

pub fn segment(server: &Server) -> PathBuf {
    (server.data_directory()).join("member/wal/0000000000000000-0000000000000000.wal")
}

/// The offsets of the nodes of one tree and level, including those of earlier commits. See `pages::node`.
pub fn nodes(pages: &[u8], tree: u8, level: u8) -> Vec<usize> {
    let is_node = |at: &usize| pages[at + 4..at + 7] == [1, tree, level] && number(pages, at + 8) == at / PAGE;
    let found = Vec::from_iter((2 * PAGE..pages.len()).step_by(PAGE).filter(is_node));
    assert!(!found.is_empty(), "tree {tree} has no node of level {level}");
    found
}

/// The 32-bit number at `offset`.
pub fn number(bytes: &[u8], offset: usize) -> usize {
    u32::from_le_bytes(*bytes[offset..].first_chunk().expect("four bytes")) as usize
}

pub fn find(bytes: &[u8], part: &[u8]) -> usize {
    let found = bytes.windows(part.len()).position(|window| window == part);
    found.expect("the bytes are stored as they are")
}

#[derive(Debug)]
pub struct Salvaged {
    pub code: Option<i32>,
    pub stderr: String,
    report: Vec<Value>,
    pub backup: PathBuf,
    _directory: support::TestDirectory,
}

/// Runs `ringctl salvage`. The flag `--root-password-file` is given its value here.
pub fn salvage(source: &Path, flags: &[&str]) -> Salvaged {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, password) = (directory.path().join("backup"), directory.path().join("password"));
    fs::write(&password, format!("{NEW_PASSWORD}\n")).expect("a password file");
    let mut command = command(&["salvage", text(source), text(&backup), "-w", "json"]);
    for flag in flags {
        command
            .arg(flag)
            .args((*flag == "--root-password-file").then_some(&password));
    }
    let output = command.output().expect("ringctl starts");
    let salvaged = Salvaged {
        code: output.status.code(),
        stderr: String::from_utf8_lossy(&output.stderr).into(),
        report: serde_json::from_slice(&output.stdout).unwrap_or_default(),
        backup,
        _directory: directory,
    };
    let expected = match (salvaged.backup.exists(), salvaged.report.is_empty()) {
        (false, _) => 1,
        (true, false) => INCOMPLETE,
        (true, true) => 0,
    };
    assert_eq!(salvaged.code, Some(expected), "{salvaged:?}");
    salvaged
}

impl Salvaged {
    #[track_caller]
    pub fn expect(self, code: i32, message: &str) -> Salvaged {
        assert!(self.code == Some(code) && self.stderr.contains(message), "{self:?}");
        self
    }

    pub fn losses(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.report.iter().filter(move |loss| loss["kind"] == kind)
    }

    pub fn names(&self, kind: &str) -> Vec<Vec<u8>> {
        self.losses(kind).map(|loss| base64(&loss["key"])).collect()
    }

    pub fn bucket(&self, name: &str) -> Vec<Value> {
        let dump = ringctl(&["dump-db", text(&self.backup), "-w", "json", "--bucket", name]);
        serde_json::from_str(&dump).expect("JSON")
    }

    pub fn keys(&self) -> Keys {
        let mut keys = Keys::new();
        for record in self.bucket("key") {
            match record["lease"].as_i64() {
                Some(lease) => keys.insert(base64(&record["key"]), (base64(&record["value"]), lease)),
                None => keys.remove(&base64(&record["key"])),
            };
        }
        // The bump marker.
        keys.remove(&b""[..]);
        keys
    }

    pub fn users(&self) -> Vec<String> {
        let name = |user: &Value| String::from_utf8(base64(&user["key"])).expect("a name");
        self.bucket("authUsers").iter().map(name).collect()
    }

    /// Restores the backup into the directory of a server that is not started yet.
    pub fn restore(&self) -> Server {
        let server = Server::prepare(Program::Ringd, &FLAGS);
        let data = server.data_directory();
        ringctl(&[
            "snapshot",
            "restore",
            text(&self.backup),
            "--data-dir",
            text(&data),
            "--keep-revisions",
        ]);
        server
    }

    pub fn start(&self) -> Server {
        let mut server = self.restore();
        server.restart();
        server
    }
}

/// All keys of a member that has authentication on, and its revision.
pub fn read_all(server: &Server, password: &str) -> (Keys, i64) {
    server.with_channel(async |channel| {
        let all = etcd::get_range([0], [0]);
        let anonymous = channel.call::<pb::RangeResponse>(etcd::RANGE, &all).await;
        assert!(anonymous.is_err(), "authentication is off");
        let root = AuthTokenClient::login(&channel, "root", password)
            .await
            .expect("a login");
        let all: pb::RangeResponse = root.call(&channel, etcd::RANGE, &all).await.expect("a list");
        let keys = all
            .kvs
            .iter()
            .map(|kv| (kv.key.to_vec(), (kv.value.to_vec(), kv.lease)));
        (keys.collect(), all.header.expect("a header").revision)
    })
}
