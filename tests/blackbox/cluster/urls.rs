//! Peer URL syntax: which URLs are accepted and how they are normalized, compared with etcd, and that they can be
//! dialled.

use std::process::Command;

use ringd_proto::etcdserverpb as pb;

use crate::names::{resolver::with_resolver, set_peer_urls};
use support::{
    block_on,
    cluster::Cluster,
    etcd::{MEMBER_ADD, MEMBER_REMOVE, MEMBER_UPDATE},
    grpc::{Channel, Status},
    server::{Program, Server},
    wait,
};

const NOT_FOUND: i32 = 5;
/// Valid and invalid URLs, separated by `|`.
const FORMS: &str = "http://a.test:1|HTTP://A.Test.:1| http://a.test:1 |http://a.test:0001|http://a.test:|http://:1|\
    http://a_b:0|http://a.test|http://a.test:http|http://a.test:+1|http://a.test:-1|http://a.test:1/|http://a.test:1/x|\
    http://a.test:1?|http://a.test:1?x=%zz|http://a.test:1#|http://a.test:1#a b|http://a.test:1#%zz|\
    http://a.test:1#%41|\
    http://u@a.test:1|http://u:p%41@!@a.test:1|http://@a.test:1|http://u:@a.test:1|http://u^@a.test:1|http://a b:1|\
    http://bücher.test:1|http://b%c3%bc.test:1|http://a%41:1|http://a%25:1|http://a\n:1|http://a<b>:1|http://a{b}:1|\
    http://127.1:1|http://127.0.0.01:1|http://[::1]:1|http://[0:0::A]:1|http://[::ffff:127.0.0.1]:1|http://[::1]|\
    http://[::1]:|http://::1:1|http://a:1:2|http://[127.0.0.1]:1|http://[a.test]:1|http://[]:1|http://[::1:1|\
    http://::1]:1|http://a]:1|http://x[::1]:1|http://[::1]x:1|http://[fe80::1%25lo]:1|http://[fe80::1%lo]:1|\
    http://[fe80::1%25]:1|http://[fe80::1%251]:1|http://[fe80::1%25%6co]:1|http://[fe80::1%25a%20b]:1|\
    http://[fe80::1%25a%2f]:1|http://[::1%25a]b]:1|http:a.test:1|http:/a.test:1|http://|//a.test:1|a.test:1|ftp://a:1||\
    https://a.test:1|unix://a:1|UNIXS://a:1|unix://a|unix://a:b|unix://a:b:1|unix://a/b|unix:///a/b|unix:/a/b|unix:a|\
    unix:|unix://|unix:///|unix:////a|unix://@a|unix:///a b|unix:///a%20b|unix:///a%2fb|unix:///a%zz|unix:///ü(a)|\
    unix:///a(b)|unix:///a?b#c|unix://a b";

/// The URLs of a learner that is added with `url`, and after an update to it.
async fn stored(channel: &Channel, url: &str) -> Result<[Vec<String>; 2], Status> {
    let peer_ur_ls = vec![url.to_string()];
    let add = pb::MemberAddRequest {
        peer_ur_ls: peer_ur_ls.clone(),
        is_learner: true,
    };
    let added: pb::MemberAddResponse =
        wait::until_async("a new member ID", async || match channel.call(MEMBER_ADD, &add).await {
            // Retry: within the same second, this URL would get the ID of the member that was just removed.
            Err(status) if status.code == NOT_FOUND => None,
            added => Some(added),
        })
        .await?;
    let added = added.member.expect("the new member");
    let id = added.id;
    let update = pb::MemberUpdateRequest { id, peer_ur_ls };
    let updated: pb::MemberUpdateResponse = channel.call(MEMBER_UPDATE, &update).await?;
    let updated = updated.members.into_iter().find(|member| member.id == id);
    let _: pb::MemberRemoveResponse = channel.call(MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await?;
    Ok([added.peer_ur_ls, updated.expect("the new member").peer_ur_ls])
}

/// Runs in a network namespace, since both servers dial the URLs that they are given.
#[test]
fn member_url_validation_and_normalization_match_etcd() {
    with_resolver(|_| {
        let flags = ["--strict-reconfig-check=false", "--unsafe-no-fsync"];
        let (ours, theirs) = (Server::start(Program::Ringd, &flags), Server::reference(&flags));
        block_on(async {
            let ours = ours.channel().await;
            let theirs = theirs.channel().await;
            let mut differences = Vec::new();
            for url in FORMS.split('|') {
                let (found, expected) = (stored(&ours, url).await, stored(&theirs, url).await);
                if found != expected {
                    differences.push(format!("{url:?}: {found:?}, and etcd: {expected:?}"));
                }
            }
            assert!(differences.is_empty(), "{}", differences.join("\n"));
        });
    });
}

/// Both members of each cluster use the form of URL under test. If only one did, the other would still be reachable,
/// and connections to it would carry the traffic of both.
#[test]
fn members_are_reached_by_every_form_of_url() {
    with_resolver(|_| {
        let sockets = support::TestDirectory::create().expect("a temporary directory");
        let socket = format!("unix:{}/a%20b-PORT", sockets.path().display());
        let mut forms = vec![
            ("http://127.0.0.1:00PORT", "HTTP://user:word@127.0.0.1:0PORT#x"),
            ("http://[::ffff:127.0.0.1]:PORT", "http://[::]:PORT"),
            ("http://[::1]:PORT", "http://:PORT"),
            (&socket, &socket),
        ];
        let link_local = Command::new("ip")
            .args(["address", "add", "fe80::1/64", "dev", "lo", "nodad"])
            .status();
        match link_local.is_ok_and(|status| status.success()) {
            true => forms.push(("http://[fe80::1%25lo]:PORT", "http://[FE80::1%25lo]:PORT")),
            false => support::skipped("`ip`, for an address with a zone"),
        }
        let start = |programs: [Program; 2], form| {
            let mut cluster = Cluster::unstarted(&programs, &[]);
            set_peer_urls(&mut cluster, &[form; 2]);
            cluster.spawn_all();
            cluster
        };
        let mut clusters: Vec<Cluster> = forms.iter().map(|form| start([Program::Ringd; 2], *form)).collect();
        // ringd and etcd derive the same IDs from URLs that Go normalizes.
        let normalized = ("http://127.0.0.1:PORT", "HTTP://%41!@127.0.0.1:0PORT#");
        clusters.push(start([Program::Ringd, Program::Reference], normalized));
        clusters.iter_mut().for_each(Cluster::wait);
    });
}
