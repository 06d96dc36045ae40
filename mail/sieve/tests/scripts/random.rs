//! Property tests: random bytes, shuffled tokens and mutated scripts never cause a panic.

use proptest::prelude::*;
use sieve::fuzz;

const WORDS: &[&str] = &[
    "if",
    "elsif",
    "else",
    "not",
    "anyof",
    "allof",
    "true",
    "header",
    "address",
    "envelope",
    "exists",
    "size",
    "string",
    "hasflag",
    "body",
    "date",
    "currentdate",
    "duplicate",
    "ihave",
    "environment",
    "mailboxexists",
    "keep",
    "discard",
    "fileinto",
    "redirect",
    "reject",
    "vacation",
    "set",
    "include",
    "return",
    "global",
    "stop",
    "addflag",
    "addheader",
    "foreverypart",
    "break",
    "extracttext",
    "deleteheader",
    "error",
    ":is",
    ":contains",
    ":matches",
    ":regex",
    ":value",
    ":count",
    ":comparator",
    ":all",
    ":user",
    ":detail",
    ":index",
    ":last",
    ":copy",
    ":create",
    ":flags",
    ":content",
    ":lower",
    ":length",
    ":once",
    ":days",
    ":mime",
    ":anychild",
    ":param",
    ":name",
    ":first",
    "1",
    "2K",
    "\"a\"",
    "\"subject\"",
    "\"gt\"",
    "\"i;ascii-numeric\"",
    "\"*?*\"",
    "\"${1}${a}${hex:ff}\"",
    "\"a@example.org\"",
    "\"year\"",
    "[\"from\", \"to\"]",
    "(",
    ")",
    "{",
    "}",
    ";",
    ";",
    ",",
    "text:\r\nx\r\n.\r\n",
    "#\n",
    "/*",
    "*/",
];

const MAIL: &[u8] =
    b"From: =?utf-8?q?=C3=9C?= <a@example.org>\r\nTo: a+b@example.org, g: x;\r\nSubject: a aa *\xff\r\n\
    Date: Tue, 14 Nov 2023 23:30:00 +0100\r\nMessage-ID: <1@x>\r\n\r\na b\r\n";

/// Valid commands, so that generated scripts compile and reach the interpreter.
const COMMANDS: &[&str] = &[
    "if header :matches \"subject\" \"*a*\" { set \"a\" \"${1}${2}${a}\"; }",
    "if address :detail :matches \"to\" \"?*\" { fileinto :create \"${1}/${a}\"; }",
    "addflag \"\\\\Seen ${a}\";",
    "if not hasflag \"x\" { removeflag \"\\\\Seen\"; fileinto \"a\"; }",
    "if body :text :regex \"a (.)\" { redirect :copy \"${1}@example.org\"; }",
    "if date :originalzone \"date\" \"year\" \"2023\" { vacation :subject \"${a}\" \"${0}\"; }",
    "if duplicate { discard; }",
    "include :once \"me\";",
    "global \"a\"; set :upperfirst \"a\" \"ü${global.a}\";",
    "reject \"${a}\";",
    "notify :message \"${a}\" \"mailto:${1}@example.org?body=${0}\";",
    "if string :count \"gt\" [\"${a}\", \"\"] \"0\" { keep; }",
    "if ihave \"unknown\" { unknown; }",
    "stop;",
    "addheader :last \"x-${a}\" \"ü${0}\"; deleteheader :index 1 :matches \"subject\" \"*a*\";",
    "foreverypart :name \"a\" { extracttext :first 3 \"a\"; if header :mime :anychild :param \"charset\" :matches \"${a}\" \"*\" { break; } }",
    "foreverypart { foreverypart { if exists :mime \"subject\" { keep; } } include \"me\"; }",
    "deleteheader :last :index 2 \"${a}\"; addheader \"Subject\" \"${1}\"; keep;",
];

fn all_extensions() -> String {
    format!("require [\"{}\"];\r\n", sieve::EXTENSIONS.join("\", \""))
}

proptest! {
    #[test]
    fn random_octets_never_panic(text in proptest::collection::vec(any::<u8>(), 0..200), mail in proptest::collection::vec(any::<u8>(), 0..200)) {
        fuzz::script(&text, &mail);
    }

    #[test]
    fn random_tokens_never_panic(words in proptest::collection::vec(proptest::sample::select(WORDS), 0..40)) {
        fuzz::script((all_extensions() + &words.join(" ")).as_bytes(), MAIL);
    }

    #[test]
    fn any_commands_run(commands in proptest::collection::vec(proptest::sample::select(COMMANDS), 0..12), mail in proptest::collection::vec(any::<u8>(), 0..100)) {
        let script = all_extensions() + &commands.join("\r\n");
        prop_assert!(sieve::check(script.as_bytes()).is_ok());
        fuzz::script(script.as_bytes(), MAIL);
        fuzz::script(script.as_bytes(), &[MAIL.get(..40).unwrap(), &mail].concat());
    }

    #[test]
    fn mutated_scripts_never_panic(commands in proptest::collection::vec(proptest::sample::select(COMMANDS), 1..6), at in any::<proptest::sample::Index>(), octet in any::<u8>()) {
        let mut script = (all_extensions() + &commands.join("\r\n")).into_bytes();
        let at = at.index(script.len());
        script[at] = octet;
        fuzz::script(&script, MAIL);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test reads its own data")]
fn the_fuzzers_seeds_are_scripts_that_run() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/sieve");
    let seeds = std::fs::read_dir(folder).unwrap().map(|seed| std::fs::read(seed.unwrap().path()).unwrap());
    let seeds: Vec<Vec<u8>> = seeds.collect();
    assert!(!seeds.is_empty());
    for seed in seeds {
        let (script, mail) = seed.split_at(seed.iter().position(|byte| *byte == 0).unwrap());
        assert!(sieve::check(script).is_ok());
        fuzz::script(script, &mail[1..]);
    }
}
