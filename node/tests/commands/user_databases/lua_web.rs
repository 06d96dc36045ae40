//! An imported Lua passdb that asks a web service with `dovecot.http`, and takes its settings from the environment.

use axum::http::{HeaderMap, Method, StatusCode};

use super::*;

const SCRIPT: &str = r#"local json = require("json")
local client = dovecot.http.client { timeout = 2000, user_agent = "adapter", event_parent = dovecot.event() }

function auth_password_verify(req, password)
  if os.getenv("OTHER_SECRET") then error("the node's environment is visible") end
  local request = client:request { url = os.getenv("SERVICE_URL") .. req.username, method = "POST" }
  request:add_header("Authorization", "Bearer " .. os.getenv("SERVICE_TOKEN"))
  request:set_payload(json.encode { password = password })

  local response = request:submit()
  if response:status() >= 9000 then return dovecot.auth.PASSDB_RESULT_INTERNAL_FAILURE, response:reason() end
  if response:status() == 200 and response:header("X-Verdict") == response:payload() then
    return dovecot.auth.PASSDB_RESULT_OK, {}
  end
  return dovecot.auth.PASSDB_RESULT_PASSWORD_MISMATCH, ""
end"#;

async fn verdict(method: Method, headers: HeaderMap, body: String) -> impl axum::response::IntoResponse {
    let is_known = method == Method::POST
        && headers["authorization"] == "Bearer key"
        && headers["user-agent"] == "adapter";
    let is_right = is_known && body == r#"{"password":"right"}"#;
    (if is_right { StatusCode::OK } else { StatusCode::UNAUTHORIZED }, [("x-verdict", "good")], "good")
}

#[test]
fn a_script_for_dovecots_http_client_checks_logins() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let address = testkit::reserve_port();
    let listener = runtime.block_on(tokio::net::TcpListener::bind(address)).unwrap();
    runtime.spawn(
        axum::serve(listener, axum::Router::new().route("/ada", axum::routing::any(verdict))).into_future(),
    );

    let mut node = Node::prepare();
    node.write("auth.lua", SCRIPT);
    node.write(
        "dovecot.conf",
        &format!(
            "protocols = imap\nssl = no\nmail_location = maildir:@DIR@/mail/%d/%n\n\
             import_environment = SERVICE_URL=http://{address}/ SERVICE_TOKEN\n\
             passdb {{\ndriver = lua\nargs = file=@DIR@/auth.lua\n}}\n"
        ),
    );
    let imported = run(&["config", "import", node.path("dovecot.conf").to_str().unwrap()], b"");
    assert!(imported.code == 1 && imported.stderr.contains("SERVICE_TOKEN is not set"), "{imported:?}");

    let passdb =
        imported.stdout.split("\n\n").find_map(|section| section.strip_prefix("[[auth.passdb]]\n")).unwrap();
    let file = "driver = \"passwd-file\"\npath = \"users\"";
    node.edit_config("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n");
    node.edit_config(file, &format!("{passdb}\n[[auth.userdb]]\n{file}"));
    node.start_again_with_env(&[("SERVICE_TOKEN", "key"), ("OTHER_SECRET", "x")]);
    assert_eq!(["right", "wrong"].map(|password| login(&node, ADA, password)), ["OK", REFUSED]);

    drop(runtime);
    assert_eq!(login(&node, ADA, "right"), "[UNAVAILABLE]");
}
