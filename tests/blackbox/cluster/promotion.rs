//! With authentication on, only root promotes a learner: through the peer port too, which followers forward to.

use ringd_proto::etcdserverpb as pb;

use support::cluster::LOOSE;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{self, AUTHENTICATE, MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, USER_ADD},
    http,
    server::Program,
    users::{self, AuthTokenClient},
    wait,
};

const FLAGS: [&str; 2] = [LOOSE, "--bcrypt-cost=4"];

/// Starts a cluster that member 0 leads, with a learner and authentication on. Returns the learner's ID too.
fn with_learner(voters: &[Program]) -> (Cluster, u64) {
    let mut cluster = Cluster::start_with(voters, &FLAGS);
    let learner = cluster.prepare_with(Program::Ringd, "learner", &FLAGS);
    let id = block_on(async {
        cluster.transfer_leadership(0).await;
        let channel = cluster.members[0].channel().await;
        let add = etcd::add_member(cluster.members[learner].peer_url(), true);
        let added: pb::MemberAddResponse = channel.call(MEMBER_ADD, &add).await.expect("a learner");
        cluster.members[learner].restart();
        let root = users::enable(&channel).await;
        let ann = users::user("ann", "ann");
        let _: pb::AuthUserAddResponse = root.call(&channel, USER_ADD, &ann).await.expect("a user");
        added.member.expect("the new member").id
    });
    (cluster, id)
}

fn call<R: prost::Message + Default>(
    cluster: &Cluster,
    member: usize,
    (client, method): (&AuthTokenClient, &str),
    request: &impl prost::Message,
) -> Result<R, String> {
    cluster.members[member].with_channel(async |channel| {
        client
            .call(&channel, method, request)
            .await
            .map_err(|status| status.message)
    })
}

fn token(cluster: &Cluster, member: usize, name: &str) -> String {
    let (name, password) = (name.to_string(), name.to_string());
    let request = pb::AuthenticateRequest { name, password };
    let response = call(cluster, member, (&AuthTokenClient::default(), AUTHENTICATE), &request);
    response
        .map(|response: pb::AuthenticateResponse| response.token)
        .expect("a token")
}

fn has_learner(cluster: &Cluster, root: &str) -> bool {
    let request = pb::MemberListRequest { linearizable: true };
    let listed = call(cluster, 0, (&AuthTokenClient::with(root), MEMBER_LIST), &request);
    let listed: pb::MemberListResponse = listed.expect("a list");
    listed.members.iter().any(|member| member.is_learner)
}

#[test]
fn peer_port_promotes_only_with_a_root_token() {
    let (cluster, id) = with_learner(&[Program::subject(); 2]);
    let [root, ann] = ["root", "ann"].map(|name| token(&cluster, 0, name));
    let post = |member: usize, id: u64, header: &str| {
        let head = format!("POST /members/promote/{id} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{header}\r\n");
        http::send_raw(&cluster.members[member].peer_address(), "POST", head.as_bytes())
    };
    let headers = ["", "nonsense.1", &ann].map(|token| format!("Authorization: {token}\r\n"));
    for header in headers.iter().chain([&String::new(), &format!("Token: {root}\r\n")]) {
        // Without a valid root token, the response must not even reveal whether the member ID exists.
        for (member, id) in [(0, id), (1, id), (0, 12)] {
            let answer = post(member, id, header);
            let expected = (500, r#"{"message":"Internal Server Error"}"#);
            assert_eq!((answer.status, answer.body.trim_end()), expected, "{header}");
        }
    }
    assert!(has_learner(&cluster, &root));
    assert_eq!(post(0, 12, &format!("Authorization: {root}\r\n")).status, 404);
    let bearer = format!("Authorization: Bearer {root}\r\n");
    wait::until("a follower has forwarded the promotion", || {
        post(1, id, &bearer).status == 200
    });
    assert!(!has_learner(&cluster, &root));
}

fn follower_forwards_the_token(leader: Program, follower: Program) {
    let (cluster, id) = with_learner(&[leader, follower]);
    let root = token(&cluster, 1, "root");
    wait::until("the learner is promoted", || {
        let request = pb::MemberPromoteRequest { id };
        match call::<pb::MemberPromoteResponse>(&cluster, 1, (&AuthTokenClient::with(&root), MEMBER_PROMOTE), &request)
        {
            Ok(_) => true,
            Err(message) if message.contains("in sync with leader") => false,
            Err(message) => panic!("{message}"),
        }
    });
    assert!(!has_learner(&cluster, &root));
}

#[test]
fn ringd_follower_forwards_the_token_to_an_etcd_leader() {
    follower_forwards_the_token(Program::Reference, Program::Ringd);
}

#[test]
fn etcd_follower_forwards_the_token_to_a_ringd_leader() {
    follower_forwards_the_token(Program::Ringd, Program::Reference);
}
