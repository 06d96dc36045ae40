//! Tests of logins and lookups through `Authenticator`.

use std::path::Path;

use nfs_compat::DiskFs;

use super::*;
use crate::Password;
use crate::scheme::{ScramDigest, ScramKeys};

struct AuthFixture {
    auth: Authenticator,
    _dir: tempfile::TempDir,
}

const USERS: &str = "\
ada@example.org:{SSHA}1G904nLkTkGWjKNnQuB/hpWXC/hzYWx0c2FsdA==:::::: userdb_quota_rule=*:storage=1G\n\
grace@example.org:{PLAIN}secret::::/srv/grace\n\
off@example.org:{PLAIN}secret::::::nologin\n\
near@example.org:{PLAIN}secret::::::allow_nets=192.0.2.0/24\n\
locked@example.org:!\n";

fn fixture_with(users: &str, change: impl FnOnce(&mut Options)) -> AuthFixture {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    DiskFs::new().create(&path).unwrap().write_at(users.as_bytes(), 0).unwrap();
    let mut options = Options {
        passdbs: vec![(
            PassdbOptions::PasswdFile(PasswdFileOptions { path, default_scheme: Scheme::Crypt }),
            DatabaseRules::default(),
        )],
        default_realm: Some("example.org".to_owned()),
        ..Options::default()
    };
    change(&mut options);
    AuthFixture {
        auth: Authenticator::new(
            options,
            Arc::new(DiskFs::new()),
            Arc::new(crate::passdb::NoStorage),
            &|_| unreachable!(),
        )
        .unwrap(),
        _dir: dir,
    }
}

fn fixture() -> AuthFixture {
    fixture_with(USERS, |_| {})
}

#[expect(clippy::disallowed_methods, reason = "a test needs some instant to count from")]
pub(super) fn start() -> Instant {
    Instant::now()
}

fn from(remote: &str) -> LoginContext {
    LoginContext::direct("imap", remote.parse().unwrap(), true)
}

async fn login(site: &AuthFixture, user: &str, password: &str) -> LoginOutcome {
    site.auth.login(user, &Password::new(password), &from("198.51.100.1"), start()).await.outcome
}

fn user_of(outcome: LoginOutcome) -> Option<String> {
    match outcome {
        LoginOutcome::Ok(record) => Some(record.user.to_string()),
        LoginOutcome::BadCredentials
        | LoginOutcome::Disabled
        | LoginOutcome::TemporaryFailure(_)
        | LoginOutcome::PlaintextForbidden => None,
    }
}

#[tokio::test]
async fn a_right_password_gives_the_user_in_canonical_form() {
    let site = fixture();
    assert_eq!(user_of(login(&site, "Ada", "secret").await).as_deref(), Some("ada@example.org"));
    let LoginOutcome::Ok(record) = login(&site, "grace@EXAMPLE.org", "secret").await else { panic!() };
    assert_eq!(record.home.as_deref(), Some(Path::new("/srv/grace")));
}

#[tokio::test]
async fn a_wrong_password_and_a_wrong_user_are_answered_alike() {
    let site = fixture();
    for (user, password) in [
        ("ada", "Secret"),
        ("nobody", "secret"),
        ("../ada", "secret"),
        ("", "secret"),
        ("ada", ""),
        ("locked", "!"),
        ("locked", "nobody's"),
        ("nobody", "nobody's"),
        ("near", "secret"),
        ("a\0b", "x"),
    ] {
        assert_eq!(login(&site, user, password).await, LoginOutcome::BadCredentials, "{user:?} {password:?}");
    }
    assert_eq!(site.auth.counters().failed, 10);
}

#[tokio::test]
async fn the_decoy_has_the_cost_of_a_real_hash_and_admits_nobody() {
    let site = fixture();
    assert!(!site.auth.decoy.lock().verify("secret").unwrap());
    assert!(user_of(login(&site, "ada", "secret").await).is_some());
    let hash = StoredPassword::parse(USERS.split(':').nth(1).unwrap(), Scheme::Crypt).unwrap();
    assert!(*site.auth.decoy.lock() == hash);
    for user in ["nobody", "locked", "near", ""] {
        assert_eq!(login(&site, user, "secret").await, LoginOutcome::BadCredentials, "{user:?}");
    }
}

#[tokio::test]
async fn nologin_and_allow_nets_are_enforced() {
    let site = fixture();
    assert_eq!(login(&site, "off", "secret").await, LoginOutcome::Disabled);
    assert_eq!(
        login(&site, "off", "wrong").await,
        LoginOutcome::BadCredentials,
        "only a client with the right password learns this"
    );
    let near = site.auth.login("near", &Password::new("secret"), &from("192.0.2.9"), start()).await;
    assert!(matches!(near.outcome, LoginOutcome::Ok(_)));
}

#[tokio::test]
async fn failures_slow_the_address_down_until_one_succeeds() {
    let site = fixture();
    let (now, facts) = (start(), from("198.51.100.1"));
    let attempt =
        async |password: &str| site.auth.login("grace", &Password::new(password), &facts, now).await.delay;
    assert_eq!(attempt("secret").await, Duration::ZERO);
    assert_eq!(attempt("wrong").await, Duration::from_secs(2));
    assert_eq!(attempt("wrong").await, Duration::from_secs(4));
    assert_eq!(site.auth.counters().penalised_addresses, 1);
    assert_eq!(attempt("secret").await, Duration::from_secs(4));
    assert_eq!(attempt("secret").await, Duration::ZERO);
    assert_eq!((site.auth.counters().succeeded, site.auth.counters().failed), (3, 2));
}

#[tokio::test]
async fn plaintext_login_without_tls_follows_the_policy() {
    for (policy, remote, tls, allowed) in [
        (PlaintextPolicy::Never, "127.0.0.1", false, false),
        (PlaintextPolicy::Never, "192.0.2.1", true, true),
        (PlaintextPolicy::Loopback, "127.0.0.1", false, true),
        (PlaintextPolicy::Loopback, "::1", false, true),
        (PlaintextPolicy::Loopback, "192.0.2.1", false, false),
        (PlaintextPolicy::Always, "192.0.2.1", false, true),
    ] {
        let site = fixture_with(USERS, |options| options.plaintext_without_tls = policy);
        let facts = LoginContext { tls, ..from(remote) };
        let checked = site.auth.login("grace", &Password::new("secret"), &facts, start()).await;
        assert_eq!(matches!(checked.outcome, LoginOutcome::Ok(_)), allowed, "{policy:?} {remote} {tls}");
        let offered = site.auth.mechanisms(tls, facts.remote.is_loopback());
        assert_eq!(offered.contains(&"PLAIN"), allowed);
        let begun = site.auth.begin("PLAIN", Some(b"\0grace\0secret"), facts, start()).await;
        let Some((_, SaslProgress::Finished(checked))) = begun else { panic!() };
        assert_eq!(checked.outcome != LoginOutcome::PlaintextForbidden, allowed);
    }
}

#[tokio::test]
async fn scram_is_offered_only_while_every_user_can_use_it() {
    let mixed = fixture();
    assert_eq!(mixed.auth.mechanisms(true, false), ["PLAIN", "LOGIN"]);
    let keys = scheme::hash(Scheme::ScramSha256, "secret").unwrap();
    let all = fixture_with(&format!("ada:{keys}\ngrace:{{PLAIN}}secret\nlocked:!\n"), |_| {});
    assert_eq!(all.auth.mechanisms(true, false), ["PLAIN", "LOGIN", "SCRAM-SHA-256"]);
    assert_eq!(all.auth.mechanisms(false, false), ["SCRAM-SHA-256"]);
}

#[tokio::test]
async fn a_mechanism_that_is_not_configured_does_not_begin() {
    let site = fixture_with(USERS, |options| options.mechanisms = vec![Mechanism::Plain]);
    assert!(site.auth.begin("LOGIN", None, from("192.0.2.1"), start()).await.is_none());
    assert!(site.auth.begin("NTLM", None, from("192.0.2.1"), start()).await.is_none());
    assert!(site.auth.begin("plain", None, from("192.0.2.1"), start()).await.is_some());
}

/// Runs the client side of SCRAM-SHA-256. Returns the server's salt and the result.
async fn scram(site: &AuthFixture, user: &str, password: &str) -> (String, LoginVerdict) {
    let (bare, now) = (format!("n={user},r=clientnonce"), start());
    let first = format!("n,,{bare}");
    let begun = site.auth.begin("SCRAM-SHA-256", Some(first.as_bytes()), from("198.51.100.1"), now).await;
    let Some((mut exchange, SaslProgress::Challenge(challenge))) = begun else { panic!() };
    let server_first = String::from_utf8(challenge).unwrap();
    let attributes: Vec<&str> = server_first.split(',').map(|attribute| &attribute[2..]).collect();
    let salt = codec::sasl::decode_response(attributes[1].as_bytes()).unwrap();
    let iterations = attributes[2].parse().unwrap();

    let digest = ScramDigest::Sha256;
    let mut salted = [0; 32];
    pbkdf2::pbkdf2_hmac::<sha2::Sha256>(password.as_bytes(), &salt, iterations, &mut salted);
    let client_key = digest.hmac(&salted, b"Client Key");
    let without_proof = format!("c=biws,r={}", attributes[0]);
    let message = format!("{bare},{server_first},{without_proof}");
    let signature = digest.hmac(&digest.digest(&client_key), message.as_bytes());
    let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(key, sign)| key ^ sign).collect();
    let last = format!("{without_proof},p={}", codec::sasl::encode_challenge(&proof));
    let salt = attributes[1].to_owned();
    match site.auth.step(&mut exchange, last.as_bytes(), now).await {
        SaslProgress::Finished(checked) => (salt, checked),
        SaslProgress::Challenge(challenge) => {
            let keys = ScramKeys::derive(
                digest,
                password.as_bytes(),
                &codec::sasl::decode_response(salt.as_bytes()).unwrap(),
                iterations,
            );
            let verifier = digest.hmac(&keys.server_key, message.as_bytes());
            assert_eq!(challenge, codec::sasl::scram_server_final(&verifier).into_bytes());
            let SaslProgress::Finished(checked) = site.auth.step(&mut exchange, b"", now).await else {
                panic!()
            };
            (salt, checked)
        }
    }
}

#[tokio::test]
async fn scram_login_needs_the_right_password() {
    let keys = scheme::hash(Scheme::ScramSha256, "secret").unwrap();
    let site = fixture_with(&format!("{USERS}keys:{keys}\n"), |_| {});
    assert_eq!(
        user_of(scram(&site, "grace", "secret").await.1.outcome).as_deref(),
        Some("grace@example.org")
    );
    assert_eq!(user_of(scram(&site, "Keys", "secret").await.1.outcome).as_deref(), Some("keys@example.org"));
    assert_eq!(scram(&site, "grace", "wrong").await.1.outcome, LoginOutcome::BadCredentials);
    assert_eq!(scram(&site, "off", "secret").await.1.outcome, LoginOutcome::Disabled);
    assert_eq!(scram(&site, "near", "secret").await.1.outcome, LoginOutcome::BadCredentials);
    assert_eq!(
        scram(&site, "ada", "secret").await.1.outcome,
        LoginOutcome::BadCredentials,
        "SSHA cannot serve SCRAM"
    );
}

/// (RFC 5802 §9)
#[tokio::test]
async fn scram_shows_an_unknown_user_the_same_salt_each_time() {
    let site = fixture();
    for user in ["nobody", "grace", "ada", "../x"] {
        let (first, second) = (scram(&site, user, "x").await.0, scram(&site, user, "x").await.0);
        assert_eq!(first, second, "{user}");
        assert_eq!(first.len(), 24);
    }
    assert_ne!(scram(&site, "nobody", "x").await.0, scram(&site, "noone", "x").await.0);
}

#[tokio::test]
async fn lookups_and_lists_need_no_password() {
    let site = fixture();
    assert_eq!(site.auth.lookup("ADA").await.unwrap().unwrap().extra["userdb_quota_rule"], "*:storage=1G");
    assert!(site.auth.lookup("off@example.org").await.unwrap().is_some(), "nologin still gets mail");
    assert!(site.auth.lookup("nobody").await.unwrap().is_none());
    assert!(site.auth.lookup("../ada").await.unwrap().is_none());
    assert_eq!(site.auth.users().await.unwrap().len(), 5);
}

#[tokio::test]
async fn an_unreadable_user_database_is_a_temporary_failure() {
    let site = fixture_with(USERS, |options| {
        options.passdbs = vec![(
            PassdbOptions::PasswdFile(PasswdFileOptions {
                path: "/nonexistent/users".into(),
                default_scheme: Scheme::Crypt,
            }),
            DatabaseRules::default(),
        )];
    });
    assert!(
        matches!(login(&site, "ada", "secret").await, LoginOutcome::TemporaryFailure(reason) if reason.contains("users"))
    );
    assert!(site.auth.lookup("ada").await.is_err());
    assert_eq!(site.auth.counters().penalised_addresses, 0, "it is not the client's fault");
}

#[tokio::test]
async fn the_first_database_that_knows_the_user_decides() {
    let site = fixture_with(USERS, |options| {
        let everybody = StaticPassdbOptions { password: "{PLAIN}master".to_owned(), users: Vec::new() };
        options.passdbs.push((PassdbOptions::Static(everybody), DatabaseRules::default()));
    });
    assert!(matches!(login(&site, "stranger", "master").await, LoginOutcome::Ok(_)));
    assert_eq!(login(&site, "grace", "master").await, LoginOutcome::BadCredentials);
    let listed =
        StaticPassdbOptions { password: "pw".to_owned(), users: vec!["bob".to_owned(), "a b".to_owned()] };
    let site = fixture_with("", |options| {
        options.passdbs = vec![(PassdbOptions::Static(listed), DatabaseRules::default())]
    });
    assert!(matches!(login(&site, "bob", "pw").await, LoginOutcome::Ok(_)));
    assert_eq!(login(&site, "stranger", "pw").await, LoginOutcome::BadCredentials);
    assert_eq!(site.auth.users().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_beyond_the_queue_limit_fail_temporarily() {
    let site = fixture_with(USERS, |options| {
        (options.verifications_max, options.verifications_waiting_max) = (1, 4);
    });
    let auth = Arc::new(site.auth);
    let attempts = (0..40).map(|_| {
        let auth = auth.clone();
        tokio::spawn(async move {
            auth.login("nobody", &Password::new("x"), &from("198.51.100.1"), start()).await.outcome
        })
    });
    let mut outcomes = Vec::new();
    for attempt in attempts.collect::<Vec<_>>() {
        outcomes.push(attempt.await.unwrap());
    }
    let later =
        outcomes.iter().filter(|outcome| matches!(outcome, LoginOutcome::TemporaryFailure(_))).count();
    assert!((1..40).contains(&later), "{later} of 40");
    let queue = auth.hash_queue(start());
    assert_eq!((queue.waiting, queue.running), (0, 0));
}

#[tokio::test]
async fn a_reused_user_name_does_not_open_the_previous_users_account() {
    let users = "lovelace:{PLAIN}one::::::userdb_account=ada\nada:{PLAIN}two\n";
    let site = fixture_with(users, |_| {});
    let LoginOutcome::Ok(record) = login(&site, "lovelace", "one").await else { panic!() };
    assert_eq!(record.account.as_str(), "ada@example.org");
    assert!(matches!(login(&site, "ada", "two").await, LoginOutcome::TemporaryFailure(_)));
    let listed = site.auth.users().await.unwrap();
    assert_eq!(
        listed.iter().map(|listed| listed.user.as_str()).collect::<Vec<_>>(),
        ["lovelace@example.org"]
    );
}

#[tokio::test]
async fn a_master_user_logs_in_by_scram() {
    let site = fixture_with(USERS, |options| {
        let master =
            StaticPassdbOptions { password: "{PLAIN}key".to_owned(), users: vec!["admin".to_owned()] };
        options.masters = vec![(PassdbOptions::Static(master), DatabaseRules::default())];
    });
    assert_eq!(user_of(scram(&site, "ada*admin", "key").await.1.outcome).as_deref(), Some("ada@example.org"));
    for (user, password) in [("ada*admin", "secret"), ("ada*grace", "secret"), ("admin", "key")] {
        assert_eq!(scram(&site, user, password).await.1.outcome, LoginOutcome::BadCredentials, "{user}");
    }
}

#[tokio::test]
async fn a_public_account_is_no_user_even_if_every_name_is_accepted() {
    let name = UserName::parse("office@public.invalid", None).unwrap();
    let site = fixture_with(USERS, |options| {
        let everybody = StaticPassdbOptions { password: "{PLAIN}key".to_owned(), users: Vec::new() };
        options.passdbs = vec![(PassdbOptions::Static(everybody), DatabaseRules::default())];
        options.username_format = Template::parse("%Ln").ok();
        options.public = vec![PassdbEntry {
            nologin: true,
            ..PassdbEntry::new(name.clone(), crate::passdb::Secret::Never)
        }];
    });
    assert_eq!(site.auth.lookup(name.as_str()).await.unwrap().unwrap().user, name);
    assert_eq!(login(&site, name.as_str(), "key").await, LoginOutcome::Disabled);
    assert_eq!(site.auth.recipient(name.as_str(), None, "lmtp").await.unwrap(), None);
}
