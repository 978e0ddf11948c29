//! Times of the dashboard with many VMs, and the load that many pages put on the leader.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::super::cluster::Cluster;
use super::super::dashboard::browser::Browser;
use super::super::dashboard::https::Visitor;
use super::super::dashboard::page::{open, sees};
use super::super::dashboard::{admin_link, cli};
use super::super::metrics::{TOKEN, address, get, with_metrics};
use super::list::create_vms;
use super::{Spread, rounds};

/// The number of open pages, and how many seconds they poll.
const PAGES: usize = 100;
const SECONDS: usize = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn dashboard_with_ten_thousand_vms() {
    let Some(browser) = Browser::open() else { return };
    let (cluster, count) = (with_metrics().await, rounds(10_000));
    create_vms(&cluster, count).await;
    open(&browser, &admin_link(&cluster));
    let began = Instant::now();
    browser.click("#sign-in");
    sees(&browser, "list", "vm-000000");
    println!("sign-in to list  {:.1?}", began.elapsed());
    browser.until(&format!("list.shown.length === {count} && $('rows').childElementCount < 100"));
    for (name, script) in [
        ("filter", "setFilter('All', `vm-00${round % 10}`)"),
        ("sort", "$('search').value = ''; list.isOutdated = true; draw()"),
        ("scroll", "moveInList(200)"),
    ] {
        let once = |round| {
            // Reading a height includes the layout in the time.
            let timed = format!(
                "((round, began) => {{ {script}; document.body.offsetHeight; return performance.now() - began }})\
                 ({round}, performance.now())"
            );
            Duration::from_secs_f64(browser.number(&timed) / 1_000.0)
        };
        let times = Spread((0..20).map(once).collect());
        println!("{name:16} {times}");
        assert!(times.percentile(50) < Duration::from_millis(200));
    }
    // The End key.
    browser.keys("\u{e010}");
    sees(&browser, "list", &format!("vm-{:06}", count - 1));
    drop(browser);
    many_pages(&cluster);
}

/// Polls for many pages, while a VM is deleted each second.
fn many_pages(cluster: &Cluster) {
    let visitor = Visitor::new(cluster).signed_in(&admin_link(cluster));
    let poll = |last: &Value| {
        visitor.call(&json!({ "overview": { "after": last["cursor"] } })).json()["feed"].take()
    };
    let mut feed = poll(&Value::Null);
    while feed["more"] == true {
        feed = poll(&feed);
    }
    let (before, mut times) = (requests(cluster), Vec::new());
    for second in 0..SECONDS {
        cli(cluster, &format!("vm delete vm-{second:06} --no-wait"));
        for _ in 0..PAGES {
            let began = Instant::now();
            assert!(poll(&feed)["entries"].as_array().unwrap().len() < 100, "only changes are sent");
            times.push(began.elapsed());
            std::thread::sleep((Duration::from_secs(1) / PAGES as u32).saturating_sub(began.elapsed()));
        }
    }
    let requests = requests(cluster) - before;
    println!("{} polls        {}; {requests} requests to the node", times.len(), Spread(times));
    assert!((1..PAGES * SECONDS).contains(&requests), "pages share their reads");
}

/// The number of requests that the node of member 1 has answered.
fn requests(cluster: &Cluster) -> usize {
    let metrics = get(&address(cluster, 1), "/metrics", TOKEN).unwrap();
    let counts =
        metrics.lines().filter(|line| line.starts_with("blixard_request") && line.contains("_count"));
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}
