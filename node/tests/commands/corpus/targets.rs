//! Compiles the fuzz targets as ordinary functions. Their own crate is outside the workspace and would take
//! minutes to check.
#![expect(unused_attributes, reason = "each is a program there, without `main`")]

type Target = (&'static str, fn(&[u8]));

macro_rules! targets {
    ($($name:ident $path:literal)*) => {
        $(#[path = $path] mod $name;)*
        pub(super) const ALL: &[Target] = &[$((stringify!($name), $name::run)),*];
    };
}

targets! {
    backup "../../../../fuzz/fuzz_targets/backup.rs"
    cache "../../../../fuzz/fuzz_targets/cache.rs"
    config "../../../../fuzz/fuzz_targets/config.rs"
    imap "../../../../fuzz/fuzz_targets/imap.rs"
    imap_search "../../../../fuzz/fuzz_targets/imap_search.rs"
    jmap "../../../../fuzz/fuzz_targets/jmap.rs"
    journal "../../../../fuzz/fuzz_targets/journal.rs"
    lmtp "../../../../fuzz/fuzz_targets/lmtp.rs"
    managesieve "../../../../fuzz/fuzz_targets/managesieve.rs"
    message "../../../../fuzz/fuzz_targets/message.rs"
    notes "../../../../fuzz/fuzz_targets/notes.rs"
    pages "../../../../fuzz/fuzz_targets/pages.rs"
    pop3 "../../../../fuzz/fuzz_targets/pop3.rs"
    sieve "../../../../fuzz/fuzz_targets/sieve.rs"
    state "../../../../fuzz/fuzz_targets/state.rs"
    store "../../../../fuzz/fuzz_targets/store.rs"
    submission "../../../../fuzz/fuzz_targets/submission.rs"
    users "../../../../fuzz/fuzz_targets/users.rs"
    volume "../../../../fuzz/fuzz_targets/volume.rs"
    voter "../../../../fuzz/fuzz_targets/voter.rs"
    connection "../../../../fuzz/fuzz_targets/connection.rs"
    imap_client "../../../../fuzz/fuzz_targets/imap_client.rs"
    sasl "../../../../fuzz/fuzz_targets/sasl.rs"
    mta_auth "../../../../fuzz/fuzz_targets/mta_auth.rs"
}

/// Replaces libFuzzer's macro of the same name.
#[macro_export]
macro_rules! fuzz_target {
    (|$data:ident: &[u8]| $body:expr) => {
        pub(super) fn run($data: &[u8]) {
            $body
        }
    };
}
