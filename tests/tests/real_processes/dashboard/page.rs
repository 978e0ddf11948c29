//! The page in Chromium. A single browser goes through all steps, because its start takes most of the time.

use serde_json::json;

use super::super::client::spec;
use super::super::cluster::Cluster;
use super::browser::Browser;
use super::{alice_link, cli};

const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";
const TAB: &str = "\u{e004}";
const MARKUP: &str = "<img/src=x/onerror=window.owned=1></pre><script>window.owned=1</script>";

/// Prints markup, a title, a query, huge numbers, invalid UTF-8 and a right-to-left override. Then it
/// answers each line, and overwrites a part of the answer.
const GUEST: &str = r#"echo "$0"
printf '\033]0;title\007\033[6n\033[99999999999@\033[99999999999L\377\342\200\256\033[31mred\033[0m\n'
while read line; do printf 'xxx [%s]\033[99Dgot\n' "$line"; done"#;

pub(crate) fn open(browser: &Browser, link: &str) {
    for url in ["about:blank", link] {
        browser.ask("POST", "/url", Some(json!({ "url": url })));
    }
}

/// Waits until the visible text of an element contains a text.
pub(crate) fn sees(browser: &Browser, id: &str, text: &str) {
    let script =
        format!("const e = document.getElementById('{id}'); return e?.checkVisibility() ? e.innerText : ''");
    browser.wait(&script, |seen| seen.as_str().is_some_and(|seen| seen.contains(text)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn person_uses_the_page_in_each_role() {
    let Some(browser) = &Browser::open() else { return };
    let cluster = Cluster::one().await;
    let mut hostile = spec(&format!("command = {}", json!(["sh", "-c", GUEST, MARKUP])));
    hostile.scheduling.labels.insert("note".into(), MARKUP.into());
    cluster.caller().create_and_start("web", hostile).await;
    let link = alice_link(&cluster, "viewer").await;
    // A preview that runs scripts does not spend the link.
    open(browser, &link);
    open(browser, &link);
    browser.console();
    browser.keys(ENTER);
    sees(browser, "user", "alice · viewer");
    assert_eq!(browser.text("location.hash + document.cookie"), "");

    cluster.caller().create_and_start("db", spec("command = [\"sleep\", \"1000\"]")).await;
    viewer_navigates_by_keyboard(browser);
    cli(&cluster, "cluster grant alice --role operator");
    sees(browser, "user", "operator");
    hostile_output_stays_text(browser);
    operator_changes_a_vm(browser);
    cli(&cluster, "cluster grant alice --role admin");
    admin_uses_a_phone(browser);
    browser.until("!window.owned && document.querySelectorAll('img, script').length === 1");
    let mut errors = browser.console();
    // The page may ask for the details of a VM that has just been deleted.
    errors.retain(|error| !error.contains("status of 404"));
    assert_eq!(errors, [""; 0], "errors, or violations of the policy");
    assert_eq!(
        browser.run("try { document.body.innerHTML = '<b>' } catch (e) { return e.name }"),
        "TypeError"
    );

    cli(&cluster, "cluster revoke alice");
    sees(browser, "gate", "BLX-WEB-003");
    open(browser, &link);
    browser.click("#sign-in");
    sees(browser, "gate", "BLX-WEB-002");
}

fn viewer_navigates_by_keyboard(browser: &Browser) {
    sees(browser, "filters", "Running 2");
    browser.keys(&format!("j{ENTER}"));
    sees(browser, "facts", MARKUP);
    sees(browser, "history", "running");
    assert_eq!(browser.text("$('tabs').innerText"), "Summary");
    browser.until("!$('actions').checkVisibility()");
    browser.keys("h");
    for text in ["healthy", "2 of 256", "last heartbeat"] {
        sees(browser, "node-1", text);
    }
    assert!(!browser.text("$('hosts').innerText").contains("Cordon"));
    browser.keys("/note=");
    sees(browser, "filters", "All 1");
    browser.keys(ENTER);
    sees(browser, "detail-name", "web");
}

fn hostile_output_stays_text(browser: &Browser) {
    for (key, id) in [("l", "logs"), ("c", "screen")] {
        browser.keys(key);
        sees(browser, id, &format!("{MARKUP}\n\u{fffd}red"));
    }
    // These letters are shortcuts elsewhere.
    browser.keys(&format!("hello{ENTER}"));
    sees(browser, "screen", "got [hello]");
    let shift = |kind| {
        let keys = json!({ "type": "key", "id": "keys", "actions": [{ "type": kind, "value": "\u{e008}" }] });
        browser.ask("POST", "/actions", Some(json!({ "actions": [keys] })));
    };
    shift("keyDown");
    browser.keys(TAB);
    shift("keyUp");
    browser.keys(ESCAPE);
    browser.until("document.activeElement.id === 'list'");
}

fn operator_changes_a_vm(browser: &Browser) {
    browser.keys(&format!("/db{ENTER}"));
    for (action, asks, phase) in [
        ("pause", false, "paused"),
        ("resume", false, "running"),
        ("stop", true, "stopped"),
        ("start", false, "running"),
    ] {
        browser.click(&format!("[data-action={action}]"));
        if asks {
            browser.keys(&format!("{TAB}{ENTER}"));
        }
        sees(browser, "detail-state", phase);
    }
    let since = browser.number("state.vm.get('db').since");
    browser.click("[data-action=restart]");
    browser.click("#confirm");
    browser.until(&format!("state.vm.get('db').since > {since} && state.vm.get('db').phase === 'running'"));
    browser.click("[data-action=delete]");
    browser.keys(&format!("d{ENTER}"));
    sees(browser, "question", "Delete db?");
    browser.keys(&format!("b{ENTER}"));
    sees(browser, "detail-state", "does not exist");
    browser.keys("e");
    sees(browser, "events", "deleted by alice");
    browser.keys("/web");
}

fn admin_uses_a_phone(browser: &Browser) {
    let phone = json!({ "width": 360, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": phone });
    browser.ask("POST", "/goog/cdp/execute", Some(command));
    for (target, id, text) in [
        ("#row-web", "facts", "running"),
        ("[data-tab=console]", "screen", "got"),
        ("#close", "list", "web"),
        ("[href='#events']", "events", "alice"),
        ("[href='#hosts']", "hosts", "Cordon"),
    ] {
        browser.click(target);
        sees(browser, id, text);
        browser.until("[...document.querySelectorAll('html, main')].every(part => part.scrollWidth <= 360)");
    }
    browser.click("#node-1 button");
    browser.keys(&format!("<img>{ENTER}"));
    sees(browser, "node-1", "<img>");
}
