//! Lua hooks and user databases, including the examples in `docs/features/lua.md`.

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::user_databases::{deliver, login};

fn example(number: usize) -> &'static str {
    include_str!("../../../../docs/features/lua.md")
        .split("```lua\n")
        .nth(number)
        .unwrap()
        .split("```")
        .next()
        .unwrap()
}

fn with_hooks(script: &str, more: &str) -> Node {
    let node = Node::prepare();
    node.write("hooks.lua", script);
    node.with_sections(&format!("[lua]\nscript = \"hooks.lua\"\n{more}")).started()
}

#[test]
fn the_login_example_refuses_a_suspended_user() {
    let suspend =
        "function on_deliver(m) roost.dict.set('panel', 'shared/suspended/' .. m.user, 'unpaid') end";
    let node = with_hooks(
        &(example(1).to_owned() + suspend),
        "[[dict]]\nname = \"panel\"\ndriver = \"file\"\npath = \"run/dict\"",
    );
    assert_eq!(deliver(&node, GRACE, "x"), 250);
    assert_eq!(login(&node, ADA, "secret"), "OK");
    assert_ne!(login(&node, GRACE, "hopper"), "OK");
    assert!(node.log().contains("unpaid"));
}

#[test]
fn the_delivery_example_files_mail_and_a_changed_script_applies_at_once() {
    let node = with_hooks(&format!("\u{feff}{}", example(2).replace('\n', "\r\n")), "");
    assert_eq!(["Invoice", "hello"].map(|subject| deliver(&node, ADA, subject)), [250; 2]);
    assert!(node.roost(&["fetch", ADA, "flags", "mailbox", "Invoices"]).ok().contains("\\Flagged"));
    for (result, code) in [
        ("{reject = 'no\\r\\n250 x'}", 550),
        ("{defer = 'later'}", 451),
        ("{discard = true}", 250),
        ("{typo = 1}", 451),
        ("7", 451),
    ] {
        node.write("hooks.lua", &format!("function on_deliver() return {result} end"));
        assert_eq!(deliver(&node, ADA, "other"), code, "{result}");
    }
    assert_eq!(node.inbox_subjects(ADA), ["hello"]);
}

#[test]
fn the_event_example_posts_to_a_web_service() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let node = with_hooks(
        &example(3)
            .replace("https://chat.example.org", &format!("http://{}", listener.local_addr().unwrap())),
        "",
    );
    assert_eq!(deliver(&node, ADA, "news"), 250);
    let (stream, _) = eventually("the request", || listener.accept().ok());
    let request = std::io::BufRead::split(std::io::BufReader::new(stream), b'}').next().unwrap().unwrap();
    assert!(request.starts_with(b"POST /hook") && request.ends_with(br#"{"text":"ada@example.org: news""#));
}

#[test]
fn a_failing_script_defers_mail_and_refuses_logins_with_its_line_in_the_log() {
    let node = with_hooks("-- no hooks", "timeout = \"1s\"\nmemory = \"4M\"");
    for (body, logged) in [
        ("error('boom')", "hooks.lua:2: boom"),
        ("if if", "hooks.lua:2: unexpected symbol"),
        ("os.exit(1)", "hooks.lua:2: attempt to call"),
        ("while true do pcall(function() while true do end end) end", "ran longer than lua.timeout"),
        ("x = ('x'):rep(1 << 23)", "not enough memory"),
    ] {
        node.write("hooks.lua", &format!("function on_login()\n{body}\nend\non_deliver = on_login"));
        assert_eq!(deliver(&node, ADA, "x"), 451, "{body}");
        assert_ne!(login(&node, ADA, "secret"), "OK", "{body}");
        assert!(node.log().contains(logged), "{logged}");
    }
    node.write("hooks.lua", "");
    assert_eq!(deliver(&node, ADA, "x"), 451);
    node.write("hooks.lua", "-- no hooks");
    assert_eq!(deliver(&node, ADA, "x"), 250);
}

#[test]
fn a_dovecot_script_serves_as_the_user_database() {
    let common = "local auth = dovecot.auth
        function auth_userdb_iterate() return {'ada@example.org'} end
        function auth_userdb_lookup(req)
          if req.username == 'down' then return auth.USERDB_RESULT_INTERNAL_FAILURE, 'no backend' end
          if req.username ~= 'ada' then return auth.USERDB_RESULT_USER_UNKNOWN, '' end
          return auth.USERDB_RESULT_OK, req:var_expand('home=@DIR@/mail/lua-%n quota_rule=*:messages=7')
        end\n";
    let lookup = "function auth_passdb_lookup(req) return auth.PASSDB_RESULT_OK, {password = 'right'} end";
    let verify = "function auth_password_verify(req, password)
          if req:password_verify('{PLAIN}right', password) > 0 and req.service == 'imap' then
            return auth.PASSDB_RESULT_OK, {}
          end
          return auth.PASSDB_RESULT_PASSWORD_MISMATCH, ''
        end";
    for passdb in [lookup, verify] {
        let node = Node::prepare();
        node.write("users", &format!("{common}{passdb}"));
        node.edit_config("[auth]", "[auth]\nfailure_delay = \"0s\"");
        let node = node.with_edit("passwd-file", "lua").started();
        assert_eq!(
            ["right", "wrong", ""].map(|password| login(&node, ADA, password) == "OK"),
            [true, false, false]
        );
        assert_eq!([ADA, GRACE, "down@example.org"].map(|user| deliver(&node, user, "x")), [250, 550, 451]);
        assert!(node.path("mail/lua-ada").exists());
        assert_eq!(node.roost(&["quota", "get", "-A", "--json"]).json()[ADA]["messages"]["limit"], 7);
        node.write("dovecot.conf", "mail_location = maildir:~/Maildir\npassdb {\ndriver = lua\nargs = file=@DIR@/users blocking=yes\n}\n");
        assert!(
            node.roost(&["config", "import", node.path("dovecot.conf").to_str().unwrap()])
                .stdout
                .contains("driver = \"lua\"")
        );
    }
}
