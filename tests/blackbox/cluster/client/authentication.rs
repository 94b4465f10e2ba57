//! Logins, token refresh, fixed tokens, and the calls that manage users and roles.

use super::*;
use ringd_client::Error;
use ringd_client::proto::{permission::Type, *};

#[test]
fn tokens_are_obtained_and_refreshed_without_the_caller() {
    on_every_program(&["--bcrypt-cost=4"], async |anonymous, server| {
        let as_user = |name, password| builder([server.address()]).user(name, password).connect();
        // These clients log in while authentication is still disabled.
        let (root, app) = (as_user("root", "r").await.unwrap(), as_user("app", "a").await.unwrap());
        let watching = as_user("app", "a").await.unwrap();
        set_up(anonymous).await;
        assert_eq!(reason(anonymous.put("app/1", "").await), Reason::UserEmpty);
        assert_eq!(reason(as_user("app", "wrong").await), Reason::AuthFailed);
        app.put("app/1", "").await.unwrap();
        assert_eq!(reason(app.put("other", "").await), Reason::PermissionDenied);
        let mut watcher = watching.watch("app/1").await.unwrap();
        let refused = watching.watch("other").await.unwrap_err();
        assert!(matches!(refused, Error::WatchCanceled { .. }), "{refused}");
        assert_eq!(refused.reason(), Some(Reason::PermissionDenied));

        let login = AuthenticateRequest {
            name: "app".into(),
            password: "a".into(),
        };
        let token = anonymous.call(login).await.unwrap().token;
        let fixed = builder([server.address()])
            .token(format!("{token}\r\n"))
            .connect()
            .await
            .unwrap();
        fixed.get("app/1").await.unwrap();

        // Setting the password invalidates the user's tokens.
        root.auth().change_password("app", "a").await.unwrap();
        assert_eq!(reason(fixed.get("app/1").await), Reason::InvalidAuthToken);
        let puts = futures::future::try_join_all((0..10).map(|_| app.put("app/2", ""))).await;
        assert_eq!(
            app.get("app/2").await.unwrap().kvs[0].version,
            puts.unwrap().len() as i64
        );

        // The watch has to resume with a token that is no longer valid.
        server.kill_and_restart();
        root.auth().status().await.unwrap();
        app.put("app/1", "after the restart").await.unwrap();
        assert_eq!(
            next_events(&mut watcher).await[0].kv.as_ref().unwrap().value,
            "after the restart"
        );
        tear_down(&root).await;
        app.put("other", "").await.unwrap();
    });
}

async fn set_up(client: &Client) {
    let auth = client.auth();
    for (name, password) in [("root", "r"), ("app", "a")] {
        auth.add_user(name, Some(password)).await.unwrap();
        auth.add_role(name).await.unwrap();
        auth.grant_role(name, name).await.unwrap();
    }
    auth.grant_permission("app", Permission::prefix("app/").with_type(Type::Readwrite))
        .await
        .unwrap();
    auth.enable().await.unwrap();
}

async fn tear_down(root: &Client) {
    let auth = root.auth();
    assert!(auth.status().await.unwrap().enabled);
    assert_eq!(auth.role("app").await.unwrap().perm[0].range_end, "app0");
    auth.revoke_permission("app", Permission::prefix("app/")).await.unwrap();
    assert_eq!(auth.role("app").await.unwrap().perm, []);
    auth.revoke_role("app", "app").await.unwrap();
    assert!(auth.user("app").await.unwrap().roles.is_empty());
    auth.delete_role("app").await.unwrap();
    auth.delete_user("app").await.unwrap();
    assert_eq!(auth.users().await.unwrap().users, ["root"]);
    assert_eq!(auth.roles().await.unwrap().roles, ["root"]);
    auth.disable().await.unwrap();
}

#[test]
fn a_jwt_is_replaced_when_the_auth_revision_changes() {
    let directory = support::TestDirectory::create().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, [b'k'; 64]).unwrap();
    let flag = format!("--auth-token=jwt,priv-key={},sign-method=HS256", secret.display());
    on_every_program(&["--bcrypt-cost=4", &flag], async |anonymous, server| {
        set_up(anonymous).await;
        let as_user = |name, password| builder([server.address()]).user(name, password).connect();
        let (root, app) = (as_user("root", "r").await.unwrap(), as_user("app", "a").await.unwrap());
        root.auth().add_user("first", None).await.unwrap();
        app.put("app/1", "").await.unwrap();
        root.auth().add_user("second", None).await.unwrap();
        assert_eq!(app.get("app/1").await.unwrap().kvs[0].version, 1);
        root.auth().add_user("third", None).await.unwrap();
        drop(app.watch("app/1").await.unwrap());
    });
}
