//! Headless Chromium, driven through the DevTools protocol.

use serde_json::{Value, json};
use std::net::TcpStream;
use std::process::Stdio;
use support::TestDirectory;
use support::exited::KillOnDrop;
use support::server::bound_to_this_thread;
use support::{skipped, wait};
use tungstenite::{Message, WebSocket};

const PROGRAMS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
const FLAGS: &str = "--headless --disable-gpu --disable-dev-shm-usage --disable-quic --no-first-run --disable-sync \
                     --disable-background-networking --disable-component-update --remote-debugging-port=0 \
                     --window-size=1280,800";

pub struct Browser {
    socket: WebSocket<TcpStream>,
    session: Value,
    calls: u64,
    /// The uncaught exceptions and breaches of the content security policy.
    pub problems: Vec<String>,
    /// The URLs that the page has requested.
    pub requests: Vec<String>,
    process: KillOnDrop,
    _profile: TestDirectory,
}

impl Browser {
    /// Reports a skipped test if no browser is installed.
    pub fn start() -> Option<Browser> {
        let profile = TestDirectory::create().unwrap();
        let is_root = rustix::process::geteuid().is_root();
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut programs = std::env::split_paths(&path).flat_map(|folder| PROGRAMS.map(|name| folder.join(name)));
        let Some(program) = programs.find(|program| program.is_file()) else {
            skipped("Chromium");
            return None;
        };
        let mut command = bound_to_this_thread(program);
        command.args(FLAGS.split(' ')).args(is_root.then_some("--no-sandbox"));
        command.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1");
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        let process = KillOnDrop(command.arg("about:blank").stderr(Stdio::null()).spawn().unwrap());
        let (port, path) = wait::until("the browser's port", || {
            let text = std::fs::read_to_string(profile.path().join("DevToolsActivePort")).ok()?;
            let (port, path) = text.split_once('\n').filter(|(_, path)| !path.is_empty())?;
            Some((port.to_string(), path.to_string()))
        });
        let stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        stream.set_read_timeout(Some(wait::LIMIT)).unwrap();
        let mut browser = Browser {
            socket: tungstenite::client(format!("ws://127.0.0.1:{port}{path}"), stream)
                .unwrap()
                .0,
            session: Value::Null,
            calls: 0,
            problems: Vec::new(),
            requests: Vec::new(),
            process,
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        browser.session = browser.call("Target.attachToTarget", attach)["sessionId"].take();
        for domain in ["Runtime", "Log", "Network", "Page"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser.call("Emulation.setFocusEmulationEnabled", json!({"enabled": true}));
        Some(browser)
    }

    /// Returns the result, or null if the call failed, as one may while a page loads.
    pub fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.calls += 1;
        let mut request = json!({"id": self.calls, "method": method, "params": parameters});
        if !self.session.is_null() {
            request["sessionId"] = self.session.clone();
        }
        self.socket.send(Message::text(request.to_string())).unwrap();
        loop {
            let mut message: Value = serde_json::from_slice(&self.socket.read().unwrap().into_data()).unwrap();
            let details = &message["params"];
            match message["method"].as_str() {
                None if message["id"] == self.calls => return message["result"].take(),
                Some("Runtime.exceptionThrown") => self.problems.push(details.to_string()),
                Some("Log.entryAdded") if details["entry"]["source"] == "security" => {
                    self.problems.push(details.to_string());
                }
                Some("Network.requestWillBeSent") => {
                    self.requests
                        .extend(details["request"]["url"].as_str().map(str::to_string));
                }
                _ => {}
            }
        }
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({"url": url}));
    }

    pub fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        self.call("Runtime.evaluate", parameters)["result"]["value"].take()
    }

    pub fn text(&mut self, selector: &str) -> String {
        let text = self.evaluate(&format!("document.querySelector({})?.innerText", json!(selector)));
        text.as_str().unwrap_or_default().to_string()
    }

    /// Waits until the first element of `selector` shows all of `texts`.
    #[track_caller]
    pub fn expect(&mut self, selector: &str, texts: &[&str]) {
        wait::until(&format!("{selector} shows {texts:?}"), || {
            let shown = self.text(selector);
            let is_shown = texts.iter().all(|text| shown.contains(text));
            if is_shown {
                Ok(())
            } else {
                Err((shown, self.problems.clone()))
            }
        });
    }

    /// Clicks the first link or button within `selector` that has this label.
    #[track_caller]
    pub fn click(&mut self, selector: &str, label: &str) {
        let script = format!(
            "{{ const found = [...document.querySelectorAll({} + ' :is(a, button)')]
                    .find((element) => element.textContent === {});
                found?.click(); Boolean(found) }}",
            json!(selector),
            json!(label)
        );
        wait::until(&format!("{selector} has {label}"), || {
            (self.evaluate(&script) == true)
                .then_some(())
                .ok_or_else(|| self.text(selector))
        });
    }

    /// Waits until the overview's chart of the space has `prefix`.
    #[track_caller]
    pub fn await_space(&mut self, prefix: &str) {
        // The page does not repeat a measurement, and a member on a stalled disk does not respond in time.
        wait::until(&format!("the space of {prefix} is measured"), || {
            let shown = self.text(":is(.part.space, .stored)");
            if shown.contains("Read the values") {
                self.evaluate("document.querySelector('.space .ask')?.click()");
            } else if shown.contains("Not measured") {
                self.click("main", "Measure again");
            }
            shown.contains(prefix).then_some(()).ok_or(shown)
        });
    }

    pub fn press(&mut self, key: &str) {
        let (text, code) = match key {
            "Enter" => ("\r", 13),
            _ if key.len() == 1 => (key, 0),
            _ => ("", 0),
        };
        for kind in ["keyDown", "keyUp"] {
            let event = json!({"type": kind, "key": key, "text": text, "windowsVirtualKeyCode": code});
            self.call("Input.dispatchKeyEvent", event);
        }
    }
}

impl Drop for Browser {
    /// Lets the browser end its own processes, which would go on writing to the profile.
    fn drop(&mut self) {
        let close = json!({"id": 0, "method": "Browser.close"});
        if self.socket.send(Message::text(close.to_string())).is_ok() {
            let exited = wait::try_within(wait::LIMIT, || self.process.0.try_wait().ok().flatten());
            assert!(exited.is_ok() || std::thread::panicking(), "the browser does not exit");
        }
    }
}
