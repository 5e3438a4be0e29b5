//! Round-robin order: a queue in which clients take turns, and the same order for a finished list.
//!
//! Invariant: a client's items keep their order, and its next item waits for at most one item of each
//! other client.

use std::collections::{BTreeMap, VecDeque};

/// One FIFO queue for each client, which are served in turn.
#[derive(Debug)]
pub struct FairQueue<Client, Item> {
    /// A client without items has no entry.
    by_client: BTreeMap<Client, VecDeque<Item>>,
    /// The keys of `by_client`, the next one first.
    turns: VecDeque<Client>,
    len: usize,
}

impl<Client, Item> Default for FairQueue<Client, Item> {
    fn default() -> Self {
        Self { by_client: BTreeMap::new(), turns: VecDeque::new(), len: 0 }
    }
}

impl<Client: Ord + Clone, Item> FairQueue<Client, Item> {
    /// Adds an item behind the client's others.
    pub fn push(&mut self, client: Client, item: Item) {
        if !self.by_client.contains_key(&client) {
            self.turns.push_back(client.clone());
        }
        self.by_client.entry(client).or_default().push_back(item);
        self.len += 1;
    }

    /// Undoes a [`Self::pop`], so that the item is the next one again.
    pub fn put_back(&mut self, client: Client, item: Item) {
        self.turns.retain(|other| *other != client);
        self.turns.push_front(client.clone());
        self.by_client.entry(client).or_default().push_front(item);
        self.len += 1;
    }

    /// Removes the oldest item of the client whose turn it is.
    pub fn pop(&mut self) -> Option<(Client, Item)> {
        let client = self.turns.pop_front()?;
        let item = self.take_oldest(&client)?;
        if self.by_client.contains_key(&client) {
            self.turns.push_back(client.clone());
        }
        Some((client, item))
    }

    /// Drops the oldest item of the client that has the most, until at most `limit` items are left.
    pub fn shed(&mut self, limit: usize) {
        while self.len > limit {
            let longest = self.by_client.iter().max_by_key(|(_, items)| items.len());
            let Some(client) = longest.map(|(client, _)| client.clone()) else { return };
            self.take_oldest(&client);
            if !self.by_client.contains_key(&client) {
                self.turns.retain(|other| *other != client);
            }
        }
    }

    /// Iterates over the items, client by client.
    pub fn items(&self) -> impl Iterator<Item = &Item> {
        self.by_client.values().flatten()
    }

    /// Returns the number of items.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there is no item.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn take_oldest(&mut self, client: &Client) -> Option<Item> {
        let items = self.by_client.get_mut(client)?;
        let item = items.pop_front()?;
        if items.is_empty() {
            self.by_client.remove(client);
        }
        self.len -= 1;
        Some(item)
    }
}

/// Reorders a list so that its clients take turns. Any prefix then has a fair share of each client's items.
pub fn in_turns<Client: Ord + Clone, Item>(
    items: impl IntoIterator<Item = Item>,
    client_of: impl Fn(&Item) -> Client,
) -> impl Iterator<Item = Item> {
    let mut queue = FairQueue::default();
    for item in items {
        queue.push(client_of(&item), item);
    }
    std::iter::from_fn(move || queue.pop().map(|(_, item)| item))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues each word for the client that its first letter names.
    fn queue_of(words: &'static str) -> FairQueue<&'static str, &'static str> {
        let mut queue = FairQueue::default();
        for word in words.split(' ') {
            queue.push(&word[..1], word);
        }
        queue
    }

    fn drain(mut queue: FairQueue<&'static str, &'static str>) -> String {
        let words: Vec<&str> = std::iter::from_fn(|| queue.pop()).map(|(_, word)| word).collect();
        assert!(queue.is_empty() && queue.by_client.is_empty() && queue.turns.is_empty());
        words.join(" ")
    }

    #[test]
    fn clients_take_turns_in_the_order_of_their_arrival() {
        assert_eq!(drain(queue_of("z1 z2 z3 a1 b1 b2")), "z1 a1 b1 z2 b2 z3");
        assert_eq!(Vec::from_iter(in_turns([11, 12, 13, 21], |number| number / 10)), [11, 21, 12, 13]);
    }

    #[test]
    fn item_that_is_put_back_keeps_its_turn() {
        let mut queue = queue_of("a1 a2 b1");
        let popped = [queue.pop().unwrap(), queue.pop().unwrap()];
        for (client, word) in popped.into_iter().rev() {
            queue.put_back(client, word);
        }
        assert_eq!(drain(queue), "a1 b1 a2");
    }

    #[test]
    fn longest_queue_loses_its_oldest_items() {
        let mut queue = queue_of("a1 b1 b2 b3 b4");
        queue.shed(3);
        assert_eq!(drain(queue), "a1 b3 b4");
        let mut queue = queue_of("a1 b1");
        queue.shed(1);
        assert_eq!(drain(queue), "a1");
    }
}
