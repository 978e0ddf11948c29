//! A headless Chromium, controlled with WebDriver. Tests can type, click, scroll and read the browser's logs.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

/// The time limit for a state of the page that a test waits for.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How often the driver may choose a port that is taken.
const DRIVER_STARTS_MAX: u32 = 20;

/// A browser with one window. It ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Browser {
    driver: Child,
    session: String,
    profile: tempfile::TempDir,
}

impl Browser {
    /// Starts a browser. Prints a message and returns None if none is installed.
    pub(crate) fn open() -> Option<Self> {
        let missing: Vec<&str> =
            ["chromium", "chromedriver"].into_iter().filter(|name| !installed(name)).collect();
        if !missing.is_empty() {
            eprintln!("skipped: {} is not installed", missing.join(" and "));
            return None;
        }
        let profile = tempfile::tempdir().expect("a temporary folder");
        let (driver, port) = start_driver();
        let mut browser = Self { driver, session: format!("http://127.0.0.1:{port}/session"), profile };
        let answer = browser.ask("POST", "", Some(browser.capabilities()));
        let id = answer["sessionId"].as_str().expect("a session begins").to_owned();
        browser.session = format!("{}/{id}", browser.session);
        Some(browser)
    }

    fn capabilities(&self) -> Value {
        let mut arguments: Vec<String> = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--window-size=1400,1000",
        ]
        .map(str::to_owned)
        .into();
        arguments.push(format!("--user-data-dir={}", self.profile.path().display()));
        json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome",
            "acceptInsecureCerts": true,
            "goog:chromeOptions": { "args": arguments },
            "goog:loggingPrefs": { "browser": "ALL", "performance": "ALL" },
        } } })
    }

    /// Sends a command of WebDriver, and returns its result.
    pub(crate) fn ask(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let address = format!("{}{path}", self.session);
        let agent: ureq::Agent = ureq::Agent::config_builder().http_status_as_error(false).build().into();
        let answer = match method {
            "GET" => agent.get(&address).call(),
            "DELETE" => agent.delete(&address).call(),
            _ => agent
                .post(&address)
                .content_type("application/json")
                .send(body.unwrap_or_else(|| json!({})).to_string()),
        };
        let mut answer = answer.unwrap_or_else(|error| panic!("{method} {address}: {error}"));
        // Logs exceed the default limit.
        let text =
            answer.body_mut().with_config().limit(1 << 30).read_to_string().expect("the driver's answer");
        let mut value: Value = serde_json::from_str(&text).expect("the driver answers in JSON");
        let value = value["value"].take();
        assert!(value["error"].is_null(), "{method} {path}: {} {}", value["error"], value["message"]);
        value
    }

    /// Opens a report with a fragment such as `#e12`, and waits until it is drawn. Returns how many milliseconds that
    /// took, as measured by the page.
    pub(crate) fn visit(&self, file: &Path, place: &str) -> u64 {
        // A change of the fragment alone does not load the page again.
        self.ask("POST", "/url", Some(json!({ "url": "about:blank" })));
        // Discards the requests and messages of the browser's start page.
        self.requests();
        self.console();
        self.ask("POST", "/url", Some(json!({ "url": format!("file://{}{place}", file.display()) })));
        let opened = "return Number(document.documentElement.dataset.opened ?? 0)";
        self.wait(opened, |value| value.as_f64().is_some_and(|ms| ms > 0.0)).as_f64().unwrap_or_default()
            as u64
    }

    /// Runs a script in the page, and returns its result.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.ask("POST", "/execute/sync", Some(json!({ "script": script, "args": [] })))
    }

    pub(crate) fn number(&self, script: &str) -> f64 {
        let value = self.run(&format!("return {script}"));
        value.as_f64().unwrap_or_else(|| panic!("{script} is {value}, not a number"))
    }

    pub(crate) fn text(&self, script: &str) -> String {
        let value = self.run(&format!("return {script}"));
        value.as_str().unwrap_or_else(|| panic!("{script} is {value}, not a text")).to_owned()
    }

    /// Repeats a script until its result is the wanted one.
    pub(crate) fn wait(&self, script: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let begin = Instant::now();
        loop {
            let value = self.run(script);
            if wanted(&value) {
                return value;
            }
            assert!(begin.elapsed() < WAIT_MAX, "{script} is still {value}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until a condition of the page holds.
    pub(crate) fn until(&self, condition: &str) {
        self.wait(&format!("return {condition}"), |value| *value == Value::Bool(true));
    }

    /// Waits until all animations have ended and the page is drawn.
    pub(crate) fn settle(&self) {
        self.until("!waiting && view.moving === 0");
    }

    pub(crate) fn click(&self, selector: &str) {
        let found = self.ask("POST", "/element", Some(json!({ "using": "css selector", "value": selector })));
        let id = found.as_object().and_then(|found| found.values().next()).and_then(Value::as_str);
        let id = id.unwrap_or_else(|| panic!("there is no {selector}"));
        self.ask("POST", &format!("/element/{id}/click"), None);
    }

    /// Types letters into the focused element.
    pub(crate) fn keys(&self, letters: &str) {
        let press = |letter: char| {
            [json!({ "type": "keyDown", "value": letter }), json!({ "type": "keyUp", "value": letter })]
        };
        let actions: Vec<Value> = letters.chars().flat_map(press).collect();
        self.act(json!([{ "type": "key", "id": "keys", "actions": actions }]));
    }

    /// Moves the pointer to a position in the window.
    pub(crate) fn point(&self, x: f64, y: f64) {
        let moves = json!([{ "type": "pointerMove", "duration": 0, "x": x as i64, "y": y as i64 }]);
        self.act(json!([{ "type": "pointer", "id": "mouse", "actions": moves }]));
    }

    /// Turns the mouse wheel at a position in the window.
    pub(crate) fn wheel(&self, x: f64, y: f64, by: i64) {
        let turns = json!([{
            "type": "scroll", "duration": 0, "x": x as i64, "y": y as i64, "deltaX": 0, "deltaY": by,
        }]);
        self.act(json!([{ "type": "wheel", "id": "wheel", "actions": turns }]));
    }

    fn act(&self, actions: Value) {
        self.ask("POST", "/actions", Some(json!({ "actions": actions })));
    }

    /// New messages of the console, including violations of the content security policy.
    pub(crate) fn console(&self) -> Vec<String> {
        let log = self.log("browser");
        log.iter().map(|line| format!("{} {}", line["level"], line["message"])).collect()
    }

    /// The addresses of new requests.
    pub(crate) fn requests(&self) -> Vec<String> {
        let mut asked = Vec::new();
        for line in self.log("performance") {
            let text = line["message"].as_str().unwrap_or_default();
            let told: Value = serde_json::from_str(text).expect("a log in JSON");
            if told["message"]["method"] == "Network.requestWillBeSent" {
                let address = &told["message"]["params"]["request"]["url"];
                asked.push(address.as_str().unwrap_or_default().to_owned());
            }
        }
        asked
    }

    fn log(&self, kind: &str) -> Vec<Value> {
        let lines = self.ask("POST", "/se/log", Some(json!({ "type": kind })));
        lines.as_array().cloned().unwrap_or_default()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ends the browser, also after a failure.
        let _ = ureq::delete(&self.session).call();
        let driver = rustix::process::Pid::from_child(&self.driver);
        let _ = rustix::process::kill_process(driver, rustix::process::Signal::TERM);
        let _ = self.driver.wait();
    }
}

fn installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
}

/// Starts the driver. Returns it with its port.
///
/// The driver chooses a port that is free for IPv6, and exits if the same port is taken for IPv4.
fn start_driver() -> (Child, u16) {
    for _ in 0..DRIVER_STARTS_MAX {
        match try_start_driver() {
            Ok(started) => return started,
            Err(output) => assert!(output.contains("port not available"), "chromedriver failed:\n{output}"),
        }
    }
    panic!("chromedriver found no free port in {DRIVER_STARTS_MAX} attempts")
}

/// Starts the driver once. The error has its output and exit status.
fn try_start_driver() -> Result<(Child, u16), String> {
    let errors = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut driver = Command::new("chromedriver")
        .arg("--port=0")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(errors.reopen().expect("a writable file"))
        .spawn()
        .expect("chromedriver starts");
    let lines = BufReader::new(driver.stdout.take().expect("its output is piped")).lines();
    let mut output = Vec::new();
    for line in lines.map_while(Result::ok) {
        if let Some((_, port)) = line.split_once("started successfully on port ") {
            return Ok((driver, port.trim_end_matches('.').parse().expect("a port number")));
        }
        output.push(line);
    }
    output.push(driver.wait().expect("an exit status").to_string());
    output.push(std::io::read_to_string(errors).unwrap_or_default());
    Err(output.join("\n"))
}
