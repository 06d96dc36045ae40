//! Fixture: headless Chromium, driven through its debugging pipe. All input is by keyboard.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fixtures::node::TIMEOUT;
use crate::fixtures::old_server::has_tool;

const FLAGS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
    --disable-component-update --disable-sync --no-proxy-server --remote-debugging-pipe --lang=en-GB";
const KEYS_MAX: usize = 80;

pub(crate) struct Browser {
    process: Child,
    replies: BufReader<ChildStdout>,
    session: Value,
    calls: u64,
    /// What the browser has reported without being asked.
    pub(crate) events: Vec<Value>,
    _profile: TempDir,
}

impl Browser {
    pub(crate) fn start() -> Option<Self> {
        if !has_tool("/usr/bin/chromium") {
            return None;
        }
        let profile = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command
            .args(["-c", "exec chromium \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1", "sh"])
            .args(FLAGS.split(' '));
        command.args(nix::unistd::geteuid().is_root().then_some("--no-sandbox"));
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

        let replies = BufReader::new(process.stdout.take().unwrap());
        let mut browser =
            Self { process, replies, session: Value::Null, calls: 0, events: Vec::new(), _profile: profile };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }))["targetId"].take();
        browser.session = browser
            .call("Target.attachToTarget", json!({ "targetId": target, "flatten": true }))["sessionId"]
            .take();
        for domain in ["Runtime", "Network"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser.call("Emulation.setFocusEmulationEnabled", json!({ "enabled": true }));
        browser.resize(1120, "light");
        Some(browser)
    }

    fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.calls += 1;
        let mut request = json!({ "id": self.calls, "method": method, "params": parameters });
        if !self.session.is_null() {
            request["sessionId"] = self.session.clone();
        }
        write!(self.process.stdin.as_ref().unwrap(), "{request}\0").unwrap();

        loop {
            let mut line = Vec::new();
            self.replies.read_until(0, &mut line).unwrap();
            assert_eq!(line.pop(), Some(0), "the browser has ended");
            let mut message: Value = serde_json::from_slice(&line).unwrap();
            if message["id"] == self.calls {
                return message["result"].take();
            }
            self.events.push(message);
        }
    }

    pub(crate) fn resize(&mut self, width: u32, scheme: &str) {
        let metrics = json!({ "width": width, "height": 700, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", metrics);
        self.call(
            "Emulation.setEmulatedMedia",
            json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
        );
    }

    pub(crate) fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        self.call("Runtime.evaluate", parameters)["result"]["value"].take()
    }

    /// Waits until the page has loaded and shows this text. Returns all its text.
    #[track_caller]
    pub(crate) fn sees(&mut self, wanted: &str) -> String {
        let mut text = String::new();
        let found = testkit::wait::until(TIMEOUT, || {
            let shown =
                self.evaluate("document.querySelector('[aria-busy]') ? 'loading' : document.body.innerText");
            shown.as_str().unwrap_or_default().clone_into(&mut text);
            text.contains(wanted).then_some(())
        });
        assert!(found.is_some(), "no {wanted:?} in:\n{text}\n{:?}", self.errors());
        text
    }

    pub(crate) fn errors(&self) -> Vec<&Value> {
        self.events.iter().filter(|event| event["method"] == "Runtime.exceptionThrown").collect()
    }

    pub(crate) fn press(&mut self, key: &str) {
        let (code, text) = match key {
            "Enter" => (13, "\r"),
            "Escape" => (27, ""),
            "Home" => (36, ""),
            "ArrowDown" => (40, ""),
            _ => (9, ""),
        };
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Presses Tab until a control with this name has the focus.
    #[track_caller]
    fn reach(&mut self, name: &str) {
        let focused =
            "(document.activeElement.labels?.[0]?.firstChild ?? document.activeElement).textContent";
        self.press_until("Tab", focused, name);
    }

    #[track_caller]
    fn press_until(&mut self, key: &str, expression: &str, wanted: &str) {
        let is_reached = (0..KEYS_MAX).any(|_| {
            self.evaluate(expression) == wanted || {
                self.press(key);
                false
            }
        });
        assert!(is_reached, "the keyboard does not reach {wanted:?}");
    }

    #[track_caller]
    pub(crate) fn activate(&mut self, name: &str) {
        self.reach(name);
        self.press("Enter");
    }

    #[track_caller]
    pub(crate) fn fill(&mut self, label: &str, text: &str) {
        self.reach(label);
        self.evaluate("document.activeElement.select()");
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Types into a field, and submits its form.
    #[track_caller]
    pub(crate) fn enter(&mut self, label: &str, text: &str) {
        self.fill(label, text);
        self.press("Enter");
    }

    /// Steps through a list until this one is chosen.
    #[track_caller]
    pub(crate) fn choose(&mut self, label: &str, choice: &str) {
        self.reach(label);
        self.press("Home");
        self.press_until("ArrowDown", "document.activeElement.selectedOptions[0].text", choice);
    }

    /// The page says what will happen before anything does.
    #[track_caller]
    pub(crate) fn confirm(&mut self, question: &str, verb: &str, outcome: &str) {
        self.sees(question);
        self.activate(verb);
        self.sees(outcome);
    }

    /// Saves the page to the directory in `ROOST_SCREENSHOTS`, if that is set.
    pub(crate) fn screenshot(&mut self, name: &str) {
        let Some(directory) = std::env::var_os("ROOST_SCREENSHOTS").map(PathBuf::from) else { return };
        let clip = self.evaluate(
            "({ x: 0, y: 0, scale: 1, width: innerWidth, height: document.documentElement.scrollHeight })",
        );
        let image =
            self.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true, "clip": clip }));
        let bytes = BASE64_STANDARD.decode(image["data"].as_str().unwrap()).unwrap();
        std::fs::write(directory.join(format!("{name}.png")), bytes).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser exits when its pipe closes.
        drop(self.process.stdin.take());
        self.process.wait().unwrap();
    }
}
