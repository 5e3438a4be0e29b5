//! Headless Chromium, driven over WebDriver.
//!
//! Invariant: the browser and its driver are stopped on drop.

use std::{
    env,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command},
    thread,
};

use data_encoding::BASE64;
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use quorate_tests::e2e::{cluster::WAIT_TIMEOUT, wait::wait_for};
use serde_json::{Value, json};

/// The directory of the browser's settings, the steps and the test's objects.
const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/e2e/dashboard");

/// The variable that names a directory for a screenshot of each step.
const SCREENSHOTS: &str = "DASHBOARD_SCREENSHOTS";

/// Reads one of the test's files.
pub(super) fn read(name: &str) -> String {
    fs::read_to_string(Path::new(FILES).join(name)).unwrap()
}

/// A process in its own group, which is killed on drop.
pub(super) struct ProcessGroup(Child);

impl ProcessGroup {
    /// Starts a command with its stdout in `log`, and returns the first line that has `marker`.
    pub(super) fn spawn(command: &mut Command, log: &Path, marker: &str) -> (Self, String) {
        let child = command.stdout(File::create(log).unwrap()).process_group(0).spawn();
        let group = Self(child.unwrap_or_else(|error| panic!("{command:?}: {error}; run tools/install")));
        let line = wait_for(&format!("`{marker}` from {command:?}"), WAIT_TIMEOUT, || {
            let printed = fs::read_to_string(log).unwrap();
            let line = printed.split_inclusive('\n').find(|line| line.contains(marker) && line.ends_with('\n'));
            line.map(|line| line.trim().to_owned()).ok_or_else(|| printed.clone())
        });
        (group, line)
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let killed = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL).map(|()| self.0.wait());
        if !thread::panicking() {
            killed.unwrap().unwrap();
        }
    }
}

/// One browser window.
pub(super) struct Browser {
    _driver: ProcessGroup,
    address: String,
    /// The path of the WebDriver session.
    session: String,
}

impl Browser {
    /// Starts a browser whose files are in `home`.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn start(home: &Path) -> Self {
        let mut command = Command::new("chromedriver");
        command.arg("--port=0").env("HOME", home).env("TMPDIR", home);
        let (driver, line) = ProcessGroup::spawn(&mut command, &home.join("chromedriver.log"), "successfully on port");
        let port = line.trim_end_matches('.').rsplit(' ').next().unwrap();
        let mut browser =
            Self { _driver: driver, address: format!("127.0.0.1:{port}"), session: "/session".to_owned() };
        let capabilities: Value = serde_json::from_str(&read("capabilities.json")).unwrap();
        let created = browser.post("", &json!({"capabilities": {"alwaysMatch": capabilities}}));
        browser.session = format!("/session/{}", created["sessionId"].as_str().unwrap());
        browser
    }

    /// Loads a page afresh.
    pub(super) fn open(&self, url: &str) {
        for url in ["about:blank", url] {
            self.post("/url", &json!({"url": url}));
        }
    }

    /// Runs a function of the files of steps in the page and returns its result. Fails if the function does, or if the
    /// page has logged an exception or a violation of its security policy.
    pub(super) fn step(&self, name: &str, argument: &Value) -> Value {
        let steps = ["steps.js", "project-steps.js", "settings-steps.js"].map(read).concat();
        let script = format!("{steps}\nreturn steps[arguments[0]](arguments[1]);");
        let result = self.post("/execute/sync", &json!({"script": script, "args": [name, argument]}));
        let log = self.post("/se/log", &json!({"type": "browser"}));
        // Requests fail whenever the test takes a node away or lacks a permission.
        let is_defect = |entry: &&Value| entry["level"] == "SEVERE" && entry["source"] != "network";
        assert_eq!(log.as_array().unwrap().iter().find(is_defect), None, "in step {name}");
        self.save_screenshot(name);
        result
    }

    fn save_screenshot(&self, name: &str) {
        let Some(directory) = env::var_os(SCREENSHOTS) else { return };
        let image = self.devtools("Page.captureScreenshot", &json!({}));
        let png = BASE64.decode(image["data"].as_str().unwrap().as_bytes()).unwrap();
        fs::create_dir_all(&directory).unwrap();
        fs::write(Path::new(&directory).join(format!("{name}.png")), png).unwrap();
    }

    /// Gives pages the screen of a phone while `steps` runs.
    pub(super) fn on_phone(&self, steps: impl FnOnce()) {
        let screen = json!({"width": 390, "height": 844, "deviceScaleFactor": 1, "mobile": true});
        self.devtools("Emulation.setDeviceMetricsOverride", &screen);
        steps();
        self.devtools("Emulation.clearDeviceMetricsOverride", &json!({}));
    }

    /// Saves later downloads in `directory`.
    pub(super) fn download_to(&self, directory: &Path) {
        self.devtools("Browser.setDownloadBehavior", &json!({"behavior": "allow", "downloadPath": directory}));
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    /// Presses keys. A newline is Enter.
    pub(super) fn press(&self, keys: &str) {
        let keys = keys.chars().map(|key| if key == '\n' { '\u{e007}' } else { key });
        let actions: Vec<_> =
            keys.flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}))).collect();
        self.post("/actions", &json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]}));
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let mut response = self.exchange(path, &body.to_string()).unwrap();
        let value = response["value"].take();
        assert!(value["error"].is_null(), "{path} {}: {}", body["args"], value["message"].as_str().unwrap_or_default());
        value
    }

    fn exchange(&self, path: &str, body: &str) -> io::Result<Value> {
        let mut stream = BufReader::new(TcpStream::connect(&self.address)?);
        let (session, host, length) = (&self.session, &self.address, body.len());
        let request =
            format!("POST {session}{path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\n\r\n{body}");
        stream.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while stream.read_line(&mut head)? > 2 {}
        let head = head.to_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
        Ok(serde_json::from_reader(stream.take(length.ok_or_else(|| io::Error::other(head.clone()))?))?)
    }
}
