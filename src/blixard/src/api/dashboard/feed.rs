//! A table of JSON values that any number of pages can copy and follow. It keeps nothing for each page.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use serde_json::json;

/// The size after which an answer gets no further entries, in bytes.
const ANSWER_LEN: usize = 256 << 10;

/// The number of removals after which all are forgotten. Pages then copy the table again.
const REMOVALS_MAX: usize = 10_000;

/// The position of a page in the feed. Sessions end with the daemon, so no cursor is from another feed.
#[derive(Deserialize, Serialize)]
pub(super) struct Cursor {
    epoch: u64,
    number: u64,
}

#[derive(Default)]
pub(super) struct Feed {
    epoch: u64,
    newest: u64,
    /// The number of each key's entry.
    numbers: BTreeMap<String, u64>,
    /// `[key, value]` in the order of their last change. The value of a removed key is null.
    entries: BTreeMap<u64, Box<str>>,
    /// The numbers of the entries with null.
    removals: Vec<u64>,
}

impl Feed {
    /// Sets a value. Returns whether it has changed.
    pub(super) fn put(&mut self, key: &str, value: &impl Serialize) -> bool {
        let Ok(entry) = serde_json::to_string(&(key, value)) else { return false };
        let old = self.numbers.get(key).and_then(|number| self.entries.get(number));
        if old.is_some_and(|old| **old == *entry) {
            return false;
        }
        self.forget(key);
        let number = self.append(entry);
        self.numbers.insert(key.to_owned(), number);
        true
    }

    fn append(&mut self, entry: String) -> u64 {
        self.newest += 1;
        self.entries.insert(self.newest, entry.into());
        self.newest
    }

    fn forget(&mut self, key: &str) {
        if let Some(number) = self.numbers.remove(key) {
            self.entries.remove(&number);
        }
    }

    fn keys(&self, prefix: &str) -> impl Iterator<Item = &String> {
        let keys = self.numbers.range(prefix.to_owned()..).map(|(key, _)| key);
        keys.take_while(move |key| key.starts_with(prefix))
    }

    /// Removes the keys with this prefix that no longer exist.
    pub(super) fn retain(&mut self, prefix: &str, exists: impl Fn(&str) -> bool) {
        let gone: Vec<_> = self.keys(prefix).filter(|key| !exists(key)).cloned().collect();
        for key in gone {
            self.forget(&key);
            let number = self.append(json!([key, null]).to_string());
            self.removals.push(number);
        }
        if self.removals.len() > REMOVALS_MAX {
            for number in self.removals.drain(..) {
                self.entries.remove(&number);
            }
            self.epoch += 1;
        }
    }

    /// Keeps the last `max` keys with this prefix. Pages are not told: they do the same.
    pub(super) fn truncate(&mut self, prefix: &str, max: usize) {
        let keys: Vec<_> = self.keys(prefix).cloned().collect();
        keys.iter().rev().skip(max).for_each(|key| self.forget(key));
    }

    /// The next entries for a page, as JSON. With `reset`, the page must drop what it has.
    pub(super) fn changes(&self, after: Option<&Cursor>) -> String {
        let after = after.filter(|cursor| cursor.epoch == self.epoch).map(|cursor| cursor.number);
        let (mut number, mut len, mut entries) = (after.unwrap_or(0), 0, Vec::new());
        let mut rest = self.entries.range((Bound::Excluded(number), Bound::Unbounded));
        while len < ANSWER_LEN
            && let Some((at, entry)) = rest.next()
        {
            (number, len) = (*at, len + entry.len());
            entries.push(&**entry);
        }
        let (reset, more, entries) = (after.is_none(), rest.next().is_some(), entries.join(","));
        let cursor = json!(Cursor { epoch: self.epoch, number });
        format!(r#"{{"cursor":{cursor},"reset":{reset},"more":{more},"entries":[{entries}]}}"#)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn next(feed: &Feed, last: &Value) -> Value {
        let cursor = Cursor::deserialize(&last["cursor"]).ok();
        serde_json::from_str(&feed.changes(cursor.as_ref())).unwrap()
    }

    #[test]
    fn page_gets_only_what_has_changed() {
        let mut feed = Feed::default();
        assert!(["vm/a", "vm/b", "vm/c", "x"].iter().all(|key| feed.put(key, &1)));
        let first = next(&feed, &Value::Null);
        assert_eq!([feed.put("vm/a", &1), feed.put("vm/b", &2), feed.put("vm/b", &3)], [false, true, true]);
        feed.retain("vm/", |key| key < "vm/c");
        assert_eq!(next(&feed, &first)["entries"], json!([["vm/b", 3], ["vm/c", null]]));
        feed.truncate("vm/", 1);
        assert_eq!(feed.keys("").collect::<Vec<_>>(), ["vm/b", "x"]);
    }

    #[test]
    fn large_table_comes_in_parts_and_again_after_many_removals() {
        let mut feed = Feed::default();
        assert!((0..=REMOVALS_MAX).all(|number| feed.put(&format!("vm/{number:030}"), &1)));
        let first = next(&feed, &Value::Null);
        let second = next(&feed, &first);
        assert_eq!([&first["more"], &second["more"], &second["reset"]], [true, false, false]);
        let len = |part: &Value| part["entries"].as_array().unwrap().len();
        assert_eq!(len(&first) + len(&second), REMOVALS_MAX + 1);
        feed.retain("vm/", |_| false);
        assert_eq!(next(&feed, &second)["reset"], true);
        assert!(feed.entries.is_empty());
    }
}
