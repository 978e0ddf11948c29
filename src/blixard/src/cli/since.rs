//! Times on the command line.

use std::time::{Duration, SystemTime};

use blixard_node::time::WallMs;

use crate::recorder::wall;

const DAY_MS: u64 = 24 * 3_600_000;

/// Parses a time in the past: `10m` ago, the last `06:40`, or `2026-12-25 06:40`. All are in UTC.
pub(super) fn parse(text: &str) -> Result<WallMs, String> {
    let now = wall(SystemTime::now());
    match before(text, now) {
        Some(time) if time <= now => Ok(time),
        Some(_) => Err(format!("that is in the future: it is {} now", show(now))),
        None => {
            Err("write a duration such as 10m, or a time in UTC such as 06:40 or \"2026-12-25 06:40\"".into())
        }
    }
}

fn before(text: &str, now: WallMs) -> Option<WallMs> {
    let exact = |text: &str| {
        ["", ":00", " 00:00:00"]
            .iter()
            .find_map(|rest| humantime::parse_rfc3339_weak(&format!("{text}{rest}")).ok())
    };
    if let Some(time) = exact(text) {
        return Some(wall(time));
    }
    let hour = if text.find(':') == Some(1) { "0" } else { "" };
    if let Some(of_day) = exact(&format!("1970-01-01 {hour}{text}")) {
        return Some(WallMs(now.0.saturating_sub((now.0 + DAY_MS - wall(of_day).0) % DAY_MS)));
    }
    let ago = humantime::parse_duration(text).ok()?;
    Some(WallMs(now.0.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX))))
}

/// A time as in `2026-12-25T06:40:00Z`.
pub(super) fn show(time: WallMs) -> String {
    // The format ends with the year 9999.
    let since_1970 = Duration::from_millis(time.0).min(Duration::from_secs(253_402_300_799));
    humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + since_1970).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_day_is_the_last_one() {
        let now = before("2026-12-25T07:00:00Z", WallMs(0)).unwrap();
        let parsed = ["06:40", "6:40:09", "23:10", "90m", "2026-12-20 06:40", "2026-12-20"]
            .map(|text| show(before(text, now).unwrap()));
        let expected =
            ["25T06:40:00", "25T06:40:09", "24T23:10:00", "25T05:30:00", "20T06:40:00", "20T00:00:00"];
        assert_eq!(parsed, expected.map(|time| format!("2026-12-{time}Z")));
        assert_eq!(["yesterday", "25:00", ""].map(|text| before(text, now)), [None; 3]);
    }
}
