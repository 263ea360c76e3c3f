//! Drives Debian's Chromium through WebDriver.
//!
//! Elements are selected by XPath and awaited, since pages render asynchronously.

use crate::command::run_ok;
use crate::lan::Host;
use crate::process::Process;
use crate::wait::until;
use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// Where the driver listens: nobody else is in its host's network.
const DRIVER: &str = "127.0.0.1:9515";
/// Longest wait for the driver, and for something to appear on a page.
const START_TIME_MAX: Duration = Duration::from_secs(60);
const FIND_TIME_MAX: Duration = Duration::from_secs(60);
/// Key under which WebDriver names an element.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A browser window. Dropping it closes the browser.
#[derive(Debug)]
pub struct Browser {
    host: Host,
    driver: Process,
    session: String,
    _home: TempDir,
}

/// What Chromium is started with: it speaks to nobody on its own.
fn arguments(home: &TempDir) -> Vec<String> {
    let quiet = [
        "--headless=new",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--window-size=1280,900",
    ];
    let mut arguments: Vec<String> = quiet.map(str::to_owned).into();
    arguments.push(format!("--user-data-dir={}", home.path().join("profile").display()));
    // Its own protection needs another user than root.
    if nix::unistd::geteuid().is_root() {
        arguments.push("--no-sandbox".to_owned());
    }
    arguments
}

impl Browser {
    /// Opens a window on a host.
    pub fn start(host: &Host) -> Result<Browser> {
        // Browsers break off what they load whenever an address becomes usable.
        until("the host's addresses are settled", START_TIME_MAX, || {
            let unsettled = run_ok(host.command("ip").args(["-6", "address", "show", "tentative"]))?;
            ensure!(unsettled.trim().is_empty(), "{unsettled}");
            Ok(())
        })?;
        let home = tempfile::Builder::new().prefix("isopod-browser-").tempdir()?;
        let mut command = host.command("chromedriver");
        command.arg("--port=9515").env("HOME", home.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let driver = Process::start(&mut command)?;
        let options = json!({"binary": "/usr/bin/chromium", "args": arguments(&home)});
        let mut browser = Browser { host: host.clone(), driver, session: String::new(), _home: home };
        until("the driver answers", START_TIME_MAX, || browser.send("GET", "/status", None))?;
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "browserName": "chrome", "acceptInsecureCerts": true, "goog:chromeOptions": options,
            "timeouts": {"implicit": FIND_TIME_MAX.as_millis(), "script": FIND_TIME_MAX.as_millis()}}}});
        let session = browser.send("POST", "/session", Some(wanted))?;
        let id = session["sessionId"].as_str().with_context(|| format!("no session: {session}"))?;
        browser.session = format!("/session/{id}");
        Ok(browser)
    }

    fn send(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value> {
        let mut command: Command = self.host.command("curl");
        command.args(["-s", "--noproxy", "*", "-X", method, &format!("http://{DRIVER}{path}")]);
        if let Some(body) = &body {
            command.args(["-H", "content-type: application/json", "-d", &body.to_string()]);
        }
        let answer = run_ok(&mut command)?;
        let answer: Value = serde_json::from_str(&answer).with_context(|| format!("{path}: {answer}"))?;
        let value = answer["value"].clone();
        ensure!(value["error"].is_null(), "{path} {}: {}", body.unwrap_or_default(), value["message"]);
        Ok(value)
    }

    fn session_command(&self, path: &str, body: Value) -> Result<Value> {
        self.send("POST", &format!("{}{path}", self.session), Some(body))
    }

    /// Goes to an address.
    pub fn open(&self, url: &str) -> Result<()> {
        self.session_command("/url", json!({"url": url})).map(drop)
    }

    /// Reloads the page, and waits for the new document.
    pub fn reload(&self) -> Result<()> {
        self.session_command("/refresh", json!({})).map(drop)
    }

    /// Goes back in the tab's history. The entry is named by its ID, so that a repeated command goes no further.
    pub fn go_back(&self, steps: usize) -> Result<()> {
        let history = self.devtools_command("Page.getNavigationHistory", json!({}))?;
        let current = history["currentIndex"].as_u64().context("no current history entry")?;
        let index = usize::try_from(current)?.checked_sub(steps).context("the history is too short")?;
        let entry = json!({"entryId": history["entries"][index]["id"]});
        self.devtools_command("Page.navigateToHistoryEntry", entry).map(drop)
    }

    /// Runs a function body in the page, and awaits a returned promise.
    ///
    /// The driver runs the body again in the next document if a navigation overtakes its result, so the body must not
    /// reload the page or move in the history.
    pub fn script(&self, body: &str, arguments: &[Value]) -> Result<Value> {
        self.session_command("/execute/sync", json!({"script": body, "args": arguments}))
    }

    fn find(&self, xpath: &str) -> Result<String> {
        let found = self.session_command("/element", json!({"using": "xpath", "value": xpath}));
        let found = found.with_context(|| {
            let text = self.script("return document.body.innerText", &[]);
            format!("{xpath} is not on the page: {}", text.unwrap_or_default())
        })?;
        found[ELEMENT].as_str().map(str::to_owned).context("an element without a name")
    }

    /// Waits for an element.
    pub fn wait_for_element(&self, xpath: &str) -> Result<()> {
        self.find(xpath).map(drop)
    }

    /// Clicks on an element, and fails if the element got no click. The driver reports success also for one that the browser
    /// has dropped because the element was replaced, or has sent elsewhere because the element has moved.
    pub fn click(&self, xpath: &str) -> Result<()> {
        const LISTEN: &str = "const [element, xpath] = arguments; window.awaitsClick = true; \
            addEventListener('click', ({target}) => { \
                const replacement = document.evaluate(xpath, document).iterateNext(); \
                window.awaitsClick = !element.contains(target) && !replacement?.contains(target); \
            }, {capture: true, once: true})";
        until("the element can be clicked", FIND_TIME_MAX, || {
            let element = self.find(xpath)?;
            self.script(LISTEN, &[json!({ELEMENT: element}), json!(xpath)])?;
            self.session_command(&format!("/element/{element}/click"), json!({}))
        })?;
        // A click that loads another document leaves no variable, or fails the script.
        let awaits = self.script("return window.awaitsClick", &[]);
        ensure!(!awaits.is_ok_and(|awaits| awaits == true), "{xpath} got no click");
        Ok(())
    }

    /// Presses the mouse button on an element, and releases it at the same position after `meanwhile`.
    pub fn click_slowly(&self, xpath: &str, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
        let mouse = |actions: Value| {
            let source = json!({"type": "pointer", "id": "mouse", "actions": actions});
            self.session_command("/actions", json!({"actions": [source]})).map(drop)
        };
        until("the press", FIND_TIME_MAX, || {
            let origin = json!({ELEMENT: self.find(xpath)?});
            let point = json!({"type": "pointerMove", "origin": origin, "x": 0, "y": 0});
            mouse(json!([point, {"type": "pointerDown", "button": 0}]))
        })?;
        meanwhile()?;
        mouse(json!([{"type": "pointerUp", "button": 0}]))
    }

    /// Writes into a field, in place of what is there.
    pub fn write(&self, xpath: &str, text: &str) -> Result<()> {
        let element = self.find(xpath)?;
        self.session_command(&format!("/element/{element}/clear"), json!({}))?;
        self.session_command(&format!("/element/{element}/value"), json!({"text": text})).map(drop)
    }

    fn devtools_command(&self, command: &str, parameters: Value) -> Result<Value> {
        self.session_command("/goog/cdp/execute", json!({"cmd": command, "params": parameters}))
    }

    /// Sets the viewport size and the preferred color scheme.
    pub fn screen(&self, (width, height): (u32, u32), dark: bool) -> Result<()> {
        let is_phone = width < 600;
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone});
        self.devtools_command("Emulation.setDeviceMetricsOverride", size)?;
        let scheme = if dark { "dark" } else { "light" };
        let features = json!([{"name": "prefers-color-scheme", "value": scheme}]);
        self.devtools_command("Emulation.setEmulatedMedia", json!({"features": features})).map(drop)
    }

    /// Saves a screenshot as a PNG file.
    pub fn screenshot(&self, file: &Path) -> Result<()> {
        let shown = self.send("GET", &format!("{}/screenshot", self.session), None)?;
        let bytes = BASE64.decode(shown.as_str().context("no picture")?)?;
        std::fs::write(file, bytes).with_context(|| file.display().to_string())
    }

    /// Presses keys where the focus is.
    pub fn press(&self, text: &str) -> Result<()> {
        let keys = text.chars().flat_map(|key| {
            [json!({"type": "keyDown", "value": key}), json!({"type": "keyUp", "value": key})]
        });
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": keys.collect::<Vec<_>>()});
        self.session_command("/actions", json!({"actions": [keyboard]})).map(drop)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.send("DELETE", &self.session, None);
        self.driver.stop();
    }
}
