//! Drives headless Chromium through ChromeDriver.

use std::{net::SocketAddr, process::Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    sync::{Semaphore, SemaphorePermit},
};

use crate::{
    client::{Client, until},
    shop::TempDir,
};

pub(crate) const ENTER: char = '\u{e007}';
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
const FLAGS: [&str; 9] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

/// A dozen browsers would starve the other tests. A test must therefore not hold two.
static PLACES: Semaphore = Semaphore::const_new(2);

pub(crate) struct Browser {
    driver: Child,
    client: Client,
    session: String,
    profile: TempDir,
    _place: SemaphorePermit<'static>,
}

impl Browser {
    pub(crate) async fn start() -> Self {
        Self::with(&[]).await
    }

    /// Without its cache, the browser goes back by loading a page again and restoring the values of its fields.
    pub(crate) async fn with_page_cache(has_cache: bool) -> Self {
        Self::with(if has_cache { &[] } else { &["--disable-features=BackForwardCache"] }).await
    }

    async fn with(more_flags: &[&str]) -> Self {
        let _place = PLACES.acquire().await.unwrap();
        let mut command = Command::new("chromedriver");
        command.arg("--port=0").stdout(Stdio::piped()).process_group(0);
        let mut driver = command.spawn().expect("chromedriver is not on PATH: run `dev/browser install`");
        let mut lines = BufReader::new(driver.stdout.as_mut().unwrap()).lines();
        let port = loop {
            let line = lines.next_line().await.unwrap().expect("chromedriver exited");
            if let Some((_, port)) = line.split_once("successfully on port ") {
                break port.trim_end_matches('.').parse().unwrap();
            }
        };
        let client =
            Client::new(SocketAddr::from(([127, 0, 0, 1], port))).with("content-type", "application/json");
        let mut browser =
            Self { driver, client, session: "/session".into(), profile: TempDir::new(), _place };

        let profile = format!("--user-data-dir={}", browser.profile.0.display());
        let mut flags = [&FLAGS[..], more_flags, &[&profile]].concat();
        // Chromium refuses to use its sandbox as root.
        flags.extend(geteuid().is_root().then_some("--no-sandbox"));
        let capabilities = json!({
            "goog:chromeOptions": { "args": flags },
            "goog:loggingPrefs": { "browser": "WARNING" },
            "timeouts": { "implicit": 60_000 },
        });
        let session = browser.call("", json!({ "capabilities": { "alwaysMatch": capabilities } })).await;
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        browser
    }

    pub(crate) async fn open(&self, url: &str) {
        self.call("/url", json!({ "url": url })).await;
    }

    pub(crate) async fn resize(&self, width: u32) {
        let metrics = json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        self.call(
            "/goog/cdp/execute",
            json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": metrics }),
        )
        .await;
    }

    /// Clicks the first `tag` that contains `text`, once it appears.
    pub(crate) async fn click(&self, tag: &str, text: &str) {
        self.click_at(&format!("//{tag}[contains(., '{text}')]")).await;
    }

    pub(crate) async fn click_at(&self, xpath: &str) {
        let element = self.find(xpath).await;
        self.call(&format!("{element}/click"), json!({})).await;
    }

    /// Clicks twice at the same place, as fast as a mouse does.
    pub(crate) async fn double_click(&self, tag: &str, text: &str) {
        let element = self.find(&format!("//{tag}[contains(., '{text}')]")).await;
        let origin = json!({ ELEMENT: element.trim_start_matches("/element/") });
        let [down, up] = ["pointerDown", "pointerUp"].map(|name| json!({ "type": name, "button": 0 }));
        let aim = json!({ "type": "pointerMove", "origin": origin, "x": 0, "y": 0 });
        let steps = json!([aim, down, up, { "type": "pause", "duration": 20 }, down, up]);
        self.call("/actions", json!({ "actions": [{ "type": "pointer", "id": "mouse", "actions": steps }] }))
            .await;
    }

    pub(crate) async fn back(&self) {
        self.call("/back", json!({})).await;
    }

    pub(crate) async fn fill(&self, xpath: &str, text: &str) {
        let element = self.find(xpath).await;
        self.call(&format!("{element}/clear"), json!({})).await;
        self.call(&format!("{element}/value"), json!({ "text": text })).await;
    }

    pub(crate) async fn eval(&self, expression: &str) -> Value {
        self.call("/execute/sync", json!({ "script": format!("return {expression}"), "args": [] })).await
    }

    pub(crate) async fn sees(&self, text: &str) {
        let visible = format!("document.body?.innerText.includes({})", json!(text));
        until(text, async || self.eval(&visible).await == true).await;
    }

    /// The console's warnings and errors since the last call, including policy violations and failed requests.
    pub(crate) async fn console(&self) -> Value {
        self.call("/se/log", json!({ "type": "browser" })).await
    }

    async fn find(&self, xpath: &str) -> String {
        let found = self.call("/element", json!({ "using": "xpath", "value": xpath })).await;
        format!("/element/{}", found[ELEMENT].as_str().unwrap())
    }

    async fn call(&self, path: &str, body: Value) -> Value {
        let reply = self.client.send("POST", &format!("{}{path}", self.session), &body.to_string()).await;
        assert_eq!(reply.status, 200, "{path} {body}: {}", reply.body);
        serde_json::from_str::<Value>(&reply.body).unwrap()["value"].take()
    }
}

/// Chromium would outlive a driver that is killed alone.
impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(group) = self.driver.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
