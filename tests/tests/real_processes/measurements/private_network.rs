//! The private network between two daemons, without guests.

use std::time::{Duration, Instant};

use super::{Spread, rounds};
use crate::cluster::Cluster;
use crate::private_network::Interface;
use crate::volume_copies::until;

/// The number of packets on their way. A guest's TCP has such a limit, too.
const WINDOW: usize = 48;

/// The CPU time of all daemons so far.
fn cpu_time(cluster: &Cluster) -> Duration {
    let ticks = |id| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.pid(id))).unwrap();
        stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>()
    };
    Duration::from_millis(10 * cluster.ids().into_iter().map(ticks).sum::<u64>())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn throughput_and_round_trip() {
    let cluster = Cluster::three().await;
    let (from, to) = (Interface::start(&cluster, "from").await, Interface::start(&cluster, "to").await);
    until("they reach each other", || from.reaches(&to) && to.reaches(&from)).await;
    let round_trip = |_| {
        let began = Instant::now();
        assert!(from.reaches(&to) && to.reaches(&from));
        began.elapsed()
    };
    eprintln!("round trip: {}", Spread((0..200 * rounds(10)).map(round_trip).collect()));
    for len in [1_500, 9_000] {
        let (frame, mut buffer) = (from.frame(&to, &vec![7; len - 28]), vec![0; len + 14]);
        let (began, before, mut packets) = (Instant::now(), cpu_time(&cluster), 0_u32);
        (0..WINDOW).for_each(|_| from.send(&frame));
        while began.elapsed() < Duration::from_secs(rounds(10) as u64) {
            to.socket.recv(&mut buffer).unwrap();
            from.send(&frame);
            packets += 1;
        }
        let rate = f64::from(packets) / began.elapsed().as_secs_f64();
        eprintln!("packets of {len} bytes: {rate:.0} a second, {:.0} Mbit/s", rate * len as f64 * 8e-6);
        eprintln!("CPU time of the daemons for each: {:.1?}", (cpu_time(&cluster) - before) / packets);
        (0..WINDOW).for_each(|_| assert!(to.socket.recv(&mut buffer).is_ok(), "a packet was lost"));
    }
}
