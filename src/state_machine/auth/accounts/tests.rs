//! The cost of changes to accounts, and their effect on simple tokens.

use super::*;

fn add(accounts: &mut Accounts, name: &str) {
    let user = AuthUserAddRequest {
        name: name.into(),
        ..Default::default()
    };
    accounts.add_user(&user).unwrap();
    let _ = accounts.add_role(name);
    let (user, role) = (name.into(), name.into());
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
    let (index, now) = (accounts.revision, Duration::ZERO);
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
    restored.replace(&accounts.export());
    restored.inherit_tokens(&accounts.permissions);
    for accounts in [accounts, restored] {
        assert_eq!(
            is_valid.each_ref().map(|is_valid| is_valid(&accounts)),
            [false, false, true]
        );
    }
}
