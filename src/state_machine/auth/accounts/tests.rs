//! The cost of changes to accounts, and their effect on simple tokens.

use super::*;
use crate::auth::ReplicatedAccounts;
use ringd_proto::etcdserverpb::{AuthRoleAddRequest, AuthRoleDeleteRequest, AuthUserDeleteRequest};
use std::cell::Cell;

fn add(accounts: &mut Accounts, name: &str) {
    let user = AuthUserAddRequest {
        name: name.into(),
        ..Default::default()
    };
    accounts.add_user(&user).unwrap();
    let _ = accounts.add_role(name);
    let user = name.into();
    let role = name.into();
    accounts.grant_role(&AuthUserGrantRoleRequest { user, role }).unwrap();
}

fn enabled() -> Accounts {
    let mut accounts = Accounts::default();
    add(&mut accounts, ROOT);
    accounts.enable().unwrap();
    accounts
}

fn log_in(accounts: &mut Accounts, name: &str) -> impl Fn(&Accounts) -> bool + use<> {
    let login = InternalAuthenticateRequest {
        name: name.into(),
        simple_token: name.into(),
        ..Default::default()
    };
    let index = accounts.revision;
    let now = Duration::ZERO;
    let Ok(AuthResponse::Token(token)) = accounts.authenticate(&login, TokenIssueContext { index, now }) else {
        panic!("{name} cannot log in");
    };
    move |accounts| accounts.permissions.token(token.as_bytes(), now).is_some()
}

#[test]
fn adding_a_user_copies_no_other() {
    let mut accounts = enabled();
    (0..1000).for_each(|number| add(&mut accounts, &number.to_string()));
    let published = accounts.permissions.clone();
    add(&mut accounts, "ann");
    let copied = published.users.values().filter(|user| Arc::strong_count(user) > 1);
    assert_eq!(copied.count(), 0);
}

#[test]
fn token_ends_for_good_with_its_user_or_password() {
    let mut accounts = enabled();
    let is_valid = ["ann", "bob", "cid"].map(|name| {
        add(&mut accounts, name);
        log_in(&mut accounts, name)
    });
    accounts.delete_user("ann").unwrap();
    add(&mut accounts, "ann");
    let change = AuthUserChangePasswordRequest {
        name: "bob".into(),
        ..Default::default()
    };
    accounts.change_password(&change).unwrap();
    let mut restored = Accounts::default();
    replace(&mut restored, &accounts);
    restored.inherit_tokens(&accounts.permissions);
    for accounts in [accounts, restored] {
        assert_eq!(
            is_valid.each_ref().map(|is_valid| is_valid(&accounts)),
            [false, false, true]
        );
    }
}

fn permit(role: &str, key: &'static str, range_end: &'static str) -> AuthRoleGrantPermissionRequest {
    let permission = Permission {
        perm_type: authpb::permission::Type::Write as i32,
        key: key.into(),
        range_end: range_end.into(),
    };
    AuthRoleGrantPermissionRequest {
        name: role.into(),
        perm: Some(permission),
    }
}

#[test]
fn check_of_a_set_of_keys_visits_one_key_for_each_permission() {
    let mut accounts = enabled();
    add(&mut accounts, "ann");
    for (key, range_end) in [("a", "b"), ("c", ""), ("d", "\0")] {
        accounts.grant_permission(&permit("ann", key, range_end)).unwrap();
    }
    let denied = Err(AuthError::PermissionDenied);
    for (extra, expected) in [("c", Ok(())), ("0", denied), ("b", denied), ("c\0", denied)] {
        let keys = (0..1000).flat_map(|number| [format!("a{number}"), format!("e{number}")]);
        let keys = BTreeSet::from_iter(keys.chain([extra.into()]).map(String::into_bytes));
        let lookups = Cell::new(0);
        let first_from = |start: &[u8]| {
            lookups.set(lookups.get() + 1);
            keys.range(start.to_vec()..).next().map(Vec::as_slice)
        };
        let ann = accounts.permissions.user("ann");
        assert_eq!(ann.may_access_all(true, first_from), expected, "{extra:?}");
        assert!(lookups.get() <= 3);
        assert_eq!(ann.may_access_all(false, first_from), denied);
    }
    assert_eq!(accounts.permissions.anonymous().may_access_all(true, |_| None), Ok(()));
}

#[test]
fn stored_bytes_follow_changes() {
    let mut requests: [InternalRaftRequest; 6] = Default::default();
    requests[0].auth_user_add = Some(
        AuthUserAddRequest {
            name: "ann".into(),
            ..Default::default()
        }
        .into(),
    );
    requests[1].auth_role_add = Some(AuthRoleAddRequest { name: "role".into() });
    requests[2].auth_user_grant_role = Some(
        AuthUserGrantRoleRequest {
            user: "ann".into(),
            role: "role".into(),
        }
        .into(),
    );
    requests[3].auth_role_grant_permission = Some(permit("role", "a", "b").into());
    requests[4].auth_role_delete = Some(AuthRoleDeleteRequest { role: "role".into() });
    requests[5].auth_user_delete = Some(AuthUserDeleteRequest { name: "ann".into() });
    let mut accounts = Accounts::default();
    for request in requests {
        accounts.apply(&request, 0, Duration::ZERO).unwrap().unwrap();
        let set = accounts.export();
        let sizes = (set.users.iter().map(Message::encoded_len)).chain(set.roles.iter().map(Message::encoded_len));
        assert_eq!(accounts.stored_bytes(), sizes.sum::<usize>());
    }
}

/// Copies `source` with the smallest budget. Returns the slices that reading and building took.
fn replace(accounts: &mut Accounts, source: &Accounts) -> [usize; 2] {
    let mut set = ReplicatedAccounts::new(source.export().encode_to_vec().into());
    let reading = (1..usize::MAX).find(|_| set.step(&mut 1).unwrap());
    let mut replacement = AccountsReplacement::new(set, accounts);
    let building = (1..usize::MAX).find(|_| replacement.step(accounts, &mut 1));
    accounts.replace(replacement);
    [reading.unwrap(), building.unwrap()]
}

#[test]
fn replacement_pauses_within_a_role_and_a_user() {
    let mut source = enabled();
    let role = EncodedRole::new(b"wide", vec![Permission::default(); 1000]);
    source.roles.insert("wide".into(), role);
    source
        .users
        .get_mut(ROOT)
        .unwrap()
        .roles
        .extend(vec!["wide".into(); 1000]);
    let mut copy = Accounts::default();
    let [reading, building] = replace(&mut copy, &source);
    assert!(reading > 2000 && building > 1000, "{reading}, {building}");
    assert_eq!(copy.export(), source.export());
}

#[test]
fn replacement_stores_only_the_differences_and_keeps_other_tokens() {
    let mut source = enabled();
    let mut copy = Accounts::default();
    for name in ["ann", "bob"] {
        add(&mut source, name);
        source.users.get_mut(name).unwrap().roles.push("bob".into());
    }
    replace(&mut copy, &source);
    copy.take_changes();
    let is_valid = ["ann", "bob"].map(|name| log_in(&mut copy, name));
    replace(&mut copy, &source);
    assert_eq!(copy.take_changes(), []);

    source.delete_user("ann").unwrap();
    source.delete_role("ann").unwrap();
    source.grant_permission(&permit("bob", "key", "")).unwrap();
    replace(&mut copy, &source);
    let expected = [
        AccountChange::User("ann".into(), None),
        AccountChange::Role("ann".into(), None),
        AccountChange::Role("bob".into(), Some(source.roles["bob"].bytes.to_vec())),
        AccountChange::Revision(source.revision),
        AccountChange::Enabled(true),
    ];
    assert_eq!(copy.take_changes(), expected);
    assert_eq!(is_valid.map(|is_valid| is_valid(&copy)), [false, true]);
    assert_eq!(copy.permissions.user("bob").may_write(b"key", b""), Ok(()));
    source.recompute_all_permissions();
    assert_eq!((copy.grants, copy.stored_bytes), (source.grants, source.stored_bytes));
}
