//! The links between hosts: delay, loss, duplication, reordering, partitions.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::streams;
use crate::scenario::{Chance, Network};
use crate::trace::words::MESSAGES;

/// The fate of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is lost.
    Lost,
    /// The link is cut.
    Cut,
    /// It arrives after this long.
    Arrives(Duration),
    /// It arrives twice.
    Twice(Duration, Duration),
}

/// All links. Hosts count from 0. A link is one-way; its index is `from × hosts + to`.
#[derive(Debug)]
pub struct Links {
    hosts: usize,
    config: Network,
    /// A random stream for each link, so that messages on one link change nothing on the others.
    /// A thousand hosts use few of their links, so each stream begins with the first message.
    rngs: Vec<Option<Box<Rng>>>,
    seed: u64,
    /// A random stream for the clients of each host.
    client_rngs: Vec<Rng>,
    /// How many faults cut each link.
    cuts: Vec<u8>,
    /// How much slower the links of each host are.
    slow: Vec<Duration>,
    /// The fixed delay that faults add to each link.
    delays: Vec<Duration>,
    /// When each host has sent all its earlier messages, if its bandwidth is limited.
    sent_at: Vec<u64>,
    /// For each receiver, the time until which each kind of message is held back.
    held_until: Vec<[u64; MESSAGES.len()]>,
}

impl Links {
    /// Links without faults.
    #[must_use]
    pub fn new(hosts: usize, config: Network, seed: u64) -> Self {
        let links = hosts * hosts;
        Self {
            hosts,
            config,
            rngs: vec![None; links],
            seed,
            client_rngs: (links..links + hosts).map(|way| stream(seed, way)).collect(),
            cuts: vec![0; links],
            slow: vec![Duration::ZERO; hosts],
            delays: vec![Duration::ZERO; links],
            sent_at: vec![0; hosts],
            held_until: vec![[0; _]; hosts],
        }
    }

    /// Draws the fate of a message.
    pub fn draw(&mut self, from: usize, to: usize) -> Fate {
        let link = from * self.hosts + to;
        if self.cuts[link] > 0 {
            return Fate::Cut;
        }
        if self.delays[link] > Duration::ZERO {
            return Fate::Arrives(self.config.latency.min + self.delays[link]);
        }
        if self.happens(self.config.loss, link) {
            return Fate::Lost;
        }
        let first = self.delay(from, to);
        if self.happens(self.config.duplication, link) {
            Fate::Twice(first, self.delay(from, to))
        } else {
            Fate::Arrives(first)
        }
    }

    /// Sends a message over the limited bandwidth of a host. Returns how long that takes, with the
    /// wait for earlier messages.
    pub fn transfer(&mut self, from: usize, bytes: u64, now: u64) -> Duration {
        let sent_at = &mut self.sent_at[from];
        *sent_at = now.max(*sent_at) + time_for(bytes, self.config.bytes_per_second).0;
        Duration(*sent_at - now)
    }

    /// Draws the delay between a client and a host. None when the message is lost.
    pub fn draw_client(&mut self, host: usize) -> Option<Duration> {
        let rng = &mut self.client_rngs[host];
        if self.config.loss.draw(rng) { None } else { Some(self.config.latency.draw(rng)) }
    }

    /// Draws whether this message goes through the codec.
    pub fn encodes(&mut self, from: usize, to: usize) -> bool {
        self.happens(self.config.encode, from * self.hosts + to)
    }

    /// Cuts a link. Several faults may cut the same one.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cuts[from * self.hosts + to] += 1;
    }

    /// Heals one of the cuts of a link.
    pub fn heal(&mut self, from: usize, to: usize) {
        let cuts = &mut self.cuts[from * self.hosts + to];
        assert!(*cuts > 0, "the link from {from} to {to} is not cut");
        *cuts -= 1;
    }

    /// Whether a link is cut.
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts[from * self.hosts + to] > 0
    }

    /// Makes all links of a host slower by this much. Zero restores them.
    pub fn slow_down(&mut self, host: usize, by: Duration) {
        self.slow[host] = by;
    }

    /// Delays all messages on a link by the same span. They arrive in order, and none is lost.
    pub fn add_delay(&mut self, from: usize, to: usize, by: Duration) {
        let delay = &mut self.delays[from * self.hosts + to];
        *delay = *delay + by;
    }

    /// Removes a delay that was added.
    pub fn remove_delay(&mut self, from: usize, to: usize, by: Duration) {
        let delay = &mut self.delays[from * self.hosts + to];
        *delay = Duration(delay.0.saturating_sub(by.0));
    }

    /// Holds back a kind of messages to one host, or to all. `kind` is its number in traces.
    pub fn hold(&mut self, to: Option<usize>, kind: usize, until: u64) {
        for host in to.map_or(0..self.hosts, |host| host..host + 1) {
            self.held_until[host][kind] = self.held_until[host][kind].max(until);
        }
    }

    /// The time for which a message is held back.
    #[must_use]
    pub fn held_for(&self, to: usize, kind: usize, now: u64) -> Duration {
        Duration(self.held_until[to][kind].saturating_sub(now))
    }

    /// From now on no message is lost, doubled or reordered. Cut links stay cut.
    pub fn heal_all(&mut self) {
        self.config.loss = Chance::NEVER;
        self.config.duplication = Chance::NEVER;
        self.config.reordering = Chance::NEVER;
        self.slow.fill(Duration::ZERO);
        self.held_until.fill([0; _]);
    }

    fn happens(&mut self, chance: Chance, link: usize) -> bool {
        chance.draw(self.rngs[link].get_or_insert_with(|| Box::new(stream(self.seed, link))))
    }

    fn delay(&mut self, from: usize, to: usize) -> Duration {
        let link = from * self.hosts + to;
        let rng = self.rngs[link].get_or_insert_with(|| Box::new(stream(self.seed, link)));
        let mut delay = self.config.latency.draw(rng) + self.slow[from] + self.slow[to];
        if self.config.reordering.draw(rng) {
            delay = delay + self.config.reordering_delay.draw(rng);
        }
        delay
    }
}

fn stream(seed: u64, link: usize) -> Rng {
    Rng::new(seed, streams::LINKS | link as u64)
}

/// How long work on this many bytes takes. A speed of 0 means no limit.
pub(crate) fn time_for(bytes: u64, per_second: u64) -> Duration {
    let nanos = u128::from(bytes) * 1_000_000_000;
    Duration(nanos.checked_div(u128::from(per_second)).map_or(0, |nanos| nanos as u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Spread;

    #[test]
    fn messages_share_the_bandwidth_of_their_host() {
        let config = Network { bytes_per_second: 1_000, ..Network::default() };
        let mut links = Links::new(2, config, 7);
        let now = 5_000_000_000;
        assert_eq!(links.transfer(0, 500, now), Duration::from_millis(500));
        assert_eq!(links.transfer(0, 100, now), Duration::from_millis(600));
        assert_eq!(links.transfer(1, 100, now), Duration::from_millis(100));
        assert_eq!(links.transfer(0, 100, 2 * now), Duration::from_millis(100));
        assert_eq!(time_for(u64::MAX, 0), Duration::ZERO);
    }

    #[test]
    fn only_held_kinds_wait_and_only_until_the_last_hold_ends() {
        let mut links = Links::new(2, Network::default(), 7);
        links.hold(None, 3, 900);
        links.hold(None, 3, 500);
        links.hold(Some(0), 4, 700);
        assert_eq!(links.held_for(0, 4, 100).0, 600);
        let waits = [(3, 100), (4, 100), (3, 1_000)].map(|(kind, now)| links.held_for(1, kind, now).0);
        assert_eq!(waits, [800, 0, 0]);
        links.heal_all();
        assert_eq!(links.held_for(1, 3, 100), Duration::ZERO);
    }

    #[test]
    fn delayed_link_loses_and_reorders_nothing() {
        let latency = Spread::millis(1, 50);
        let (loss, reordering) = (Chance::one_in(2), Chance::one_in(2));
        let config = Network { latency, loss, reordering, ..Network::default() };
        let mut links = Links::new(2, config, 7);
        let (one, other) = (Duration::from_millis(300), Duration::from_millis(200));
        links.add_delay(0, 1, one);
        links.add_delay(0, 1, other);
        assert!((0..100).all(|_| links.draw(0, 1) == Fate::Arrives(Duration::from_millis(501))));
        assert!((0..100).any(|_| links.draw(1, 0) == Fate::Lost));
        links.remove_delay(0, 1, one);
        assert_eq!(links.draw(0, 1), Fate::Arrives(Duration::from_millis(201)));
        links.cut(0, 1);
        assert_eq!(links.draw(0, 1), Fate::Cut);
        links.heal(0, 1);
        links.remove_delay(0, 1, other);
        assert!((0..100).any(|_| links.draw(0, 1) == Fate::Lost));
    }
}
