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
    cache "../../../../mail/codec/fuzz/fuzz_targets/cache.rs"
    config "../../../../mail/codec/fuzz/fuzz_targets/config.rs"
    imap "../../../../mail/codec/fuzz/fuzz_targets/imap.rs"
    journal "../../../../mail/codec/fuzz/fuzz_targets/journal.rs"
    lmtp "../../../../mail/codec/fuzz/fuzz_targets/lmtp.rs"
    managesieve "../../../../mail/codec/fuzz/fuzz_targets/managesieve.rs"
    message "../../../../mail/codec/fuzz/fuzz_targets/message.rs"
    notes "../../../../mail/codec/fuzz/fuzz_targets/notes.rs"
    pages "../../../../mail/codec/fuzz/fuzz_targets/pages.rs"
    pop3 "../../../../mail/codec/fuzz/fuzz_targets/pop3.rs"
    sieve "../../../../mail/codec/fuzz/fuzz_targets/sieve.rs"
    state "../../../../mail/codec/fuzz/fuzz_targets/state.rs"
    store "../../../../mail/codec/fuzz/fuzz_targets/store.rs"
    users "../../../../mail/codec/fuzz/fuzz_targets/users.rs"
    volume "../../../../mail/codec/fuzz/fuzz_targets/volume.rs"
    voter "../../../../mail/codec/fuzz/fuzz_targets/voter.rs"
    connection "../../../../mail/codec/fuzz/fuzz_targets/connection.rs"
    imap_client "../../../../mail/codec/fuzz/fuzz_targets/imap_client.rs"
    sasl "../../../../mail/codec/fuzz/fuzz_targets/sasl.rs"
    mta_auth "../../../../mail/codec/fuzz/fuzz_targets/mta_auth.rs"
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
