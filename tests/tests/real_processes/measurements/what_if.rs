//! The predictions of `blixard what-if` against real clusters that lose a host.

use super::super::cluster::draw;
use super::super::what_if::{DownTime, predict_and_lose_host};
use super::rounds;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn predictions_come_true() {
    let mut all = Vec::new();
    for seed in (0..rounds(20)).map(|_| draw()) {
        let times = predict_and_lose_host(seed).await;
        println!("seed {seed}: {times:.2?}");
        all.extend(times);
    }
    let within = |margin: f64| {
        let fits = |DownTime { real, predicted: [low, high] }: &&DownTime| {
            (low.mul_f64(1.0 - margin)..=high.mul_f64(1.0 + margin)).contains(real)
        };
        all.iter().filter(fits).count()
    };
    let widest =
        all.iter().map(|time| time.predicted[1].div_duration_f64(time.predicted[0])).fold(1.0, f64::max);
    println!(
        "{} VMs ran where it was predicted; {} down times were in the range, {} if it is widened by 20 %; \
         the widest range spans a factor of {widest:.2}",
        all.len(),
        within(0.0),
        within(0.2)
    );
    assert!(within(0.2) * 100 >= all.len() * 95 && widest <= 2.0);
}
