//! Chooses the random commands of one connection of the simulator's Redis workload. A *round* is a test
//! round of that workload: a few connections send a few pipelines on keys that no other round uses.

use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::command::{Command, KEYS, KeyId, LISTS, LONG_TTL_MS, STRINGS};

/// The kind of commands that a round of the workload concentrates on. If every round used all kinds, few
/// commands would access the same key at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mix {
    /// Writes and reads of several strings at once.
    Transactions,
    /// Writes of single strings, one after another.
    Sequences,
    /// Fill leases (exclusive rights to fetch a missing key), cached absences, tags (labels by which keys
    /// are invalidated at once) and deletes.
    Caching,
    /// A few elements that move between lists.
    Queues,
    Everything,
    /// One connection overwrites all strings without a pause, so each cross-group commit overlaps with the
    /// clean-up of the previous one.
    Burst,
    /// Connections move the elements that they have pushed from list to list, while others pop from all
    /// lists.
    Relay,
    /// Connections of one node send scripts at the same moment, on different and overlapping keys. The node
    /// forwards such scripts in one message, and they are committed in one batch. The occasional other
    /// write makes such a batch conflict.
    Scripts,
    /// Connections send the same pops and moves at the same moment, blocking ones too, on lists in different
    /// groups. Those of one node share transactions.
    Workers,
}

impl Mix {
    pub(super) const ALL: [Self; 9] = [
        Self::Transactions,
        Self::Sequences,
        Self::Caching,
        Self::Queues,
        Self::Everything,
        Self::Burst,
        Self::Relay,
        Self::Scripts,
        Self::Workers,
    ];

    /// Returns the number of connections that work in a round.
    pub(super) fn connections(self) -> usize {
        match self {
            Self::Burst => 1,
            Self::Sequences | Self::Relay => 3,
            Self::Scripts | Self::Workers => 6,
            _ => 4,
        }
    }
}

pub(super) struct Generator {
    pub(super) random: StdRng,
    mix: Mix,
    /// The unique prefix of this connection's values.
    name: String,
    /// The number of values generated so far.
    values: u32,
    /// The fill leases that the connection has been granted and has not used yet, as keys and tokens.
    pub(super) leases: Vec<(KeyId, i64)>,
    /// Whether the last pipeline sent `WATCH`, so that the next one must be a transaction.
    is_watching: bool,
    /// The list to which the connection has last added an element.
    last_list: Option<KeyId>,
}

impl Generator {
    pub(super) fn new(random: StdRng, mix: Mix, name: String) -> Self {
        Self { random, mix, name, values: 0, leases: Vec::new(), is_watching: false, last_list: None }
    }

    /// Returns the pause before each of the connection's pipelines, in ms.
    pub(super) fn pauses_ms(&mut self) -> Vec<u64> {
        let (count, max_ms) = match self.mix {
            Mix::Burst => (self.random.random_range(2..6), 0),
            Mix::Sequences => (12, 1),
            Mix::Relay => (10, 5),
            Mix::Caching => (6, 5),
            Mix::Scripts | Mix::Workers => (4, 0),
            _ => (4, 5),
        };
        (0..count).map(|_| self.random.random_range(0..=max_ms)).collect()
    }

    /// Returns the commands to send at once.
    pub(super) fn pipeline(&mut self) -> Vec<Command> {
        if std::mem::take(&mut self.is_watching) {
            return vec![self.transaction()];
        }
        match (self.mix, self.random.random_range(0..10)) {
            (Mix::Transactions, 0..4) => vec![self.reading_script()],
            (Mix::Transactions | Mix::Everything, 4) => {
                self.is_watching = true;
                let key = self.random.random_range(STRINGS);
                vec![Command::Watch(key), Command::Get(key)]
            }
            (Mix::Transactions, 5..9) => vec![Command::MSet(self.keys(STRINGS), self.value())],
            (Mix::Sequences, _) => self.several(1..3, Self::data_command),
            (Mix::Caching | Mix::Everything, 0) => vec![Command::Invalidate(0)],
            (Mix::Scripts, 1..) => vec![self.script_in_one_group()],
            (Mix::Workers, _) => self.worker_pipeline(),
            (Mix::Queues, 0..7) | (Mix::Burst | Mix::Relay | Mix::Scripts, _) => vec![self.data_command()],
            _ => self.several(1..4, Self::command),
        }
    }

    fn worker_pipeline(&mut self) -> Vec<Command> {
        let pop = |blocks| Command::Pop { keys: LISTS.collect(), blocks };
        let move_element = |blocks| Command::Move { from: LISTS.end - 1, to: LISTS.start, blocks };

        match self.random.random_range(0..12) {
            0..3 => self.several(2..4, Self::push),
            3..6 => vec![pop(true)],
            6 => vec![pop(false)],
            7 => {
                vec![
                    Command::Pop { keys: std::iter::once(LISTS.start).chain(LISTS).collect(), blocks: false };
                    3
                ]
            }
            8 => vec![pop(false); 2],
            9 => vec![move_element(true)],
            10 => vec![move_element(false)],
            _ => vec![move_element(false); 2],
        }
    }

    fn push(&mut self) -> Command {
        Command::Push(self.random.random_range(LISTS), self.value())
    }

    fn command(&mut self) -> Command {
        match (self.mix, self.random.random_range(0..12)) {
            (_, 0) | (Mix::Everything, 1 | 2) => self.transaction(),
            (_, 3) => self.script(),
            (Mix::Caching, 4..8) | (Mix::Everything, 4) => Command::Lease(self.random.random_range(STRINGS)),
            (Mix::Queues, 4..7) | (Mix::Everything, 5) => {
                Command::Pop { keys: self.keys(LISTS), blocks: true }
            }
            (Mix::Queues, 7) => self.move_element(true),
            (_, 8..) if !self.leases.is_empty() => {
                let (key, token) = self.leases.remove(0);
                Command::Fill { key, value: self.value(), token }
            }
            _ => self.data_command(),
        }
    }

    fn transaction(&mut self) -> Command {
        if self.mix == Mix::Caching && self.random.random_bool(0.5) {
            return Command::Exec(self.several(1..4, Self::data_command));
        }
        if self.random.random_ratio(1, 3) {
            return Command::Exec(self.keys(0..KEYS).into_iter().map(Command::read).collect());
        }
        let queued = |own: &mut Self| if own.random.random_bool(0.2) { own.script() } else { own.call() };
        Command::Exec(self.several(1..4, queued))
    }

    fn script(&mut self) -> Command {
        Command::Script { calls: self.several(1..4, Self::call), is_read_only: false }
    }

    /// Returns a script that adds to a key, and may use the other key with the same hash tag. A script that
    /// takes effect twice leaves its value twice.
    fn script_in_one_group(&mut self) -> Command {
        let key = self.random.random_range(0..KEYS);
        let other = (key + STRINGS.len()) % KEYS;

        let mut calls = vec![self.add_to(key)];
        match self.random.random_range(0..6) {
            0 => calls.push(self.add_to(other)),
            1 => calls.push(Command::read(other)),
            _ => {}
        }
        calls.push(Command::read(key));
        Command::Script { calls, is_read_only: false }
    }

    fn add_to(&mut self, key: KeyId) -> Command {
        if STRINGS.contains(&key) {
            Command::Append(key, self.value())
        } else {
            Command::Push(key, self.value())
        }
    }

    /// Returns a command for a script, or for a transaction that may run like one. In a simulation these can
    /// use only declared keys, and the internal key of a cached absence cannot be declared.
    fn call(&mut self) -> Command {
        match self.data_command() {
            Command::Absent(key) => Command::Del(vec![key]),
            command => command,
        }
    }

    fn reading_script(&mut self) -> Command {
        let calls = self.keys(STRINGS).into_iter().map(Command::Get).collect();
        Command::Script { calls, is_read_only: self.random.random_bool(0.2) }
    }

    /// Returns a command that a transaction may contain too.
    fn data_command(&mut self) -> Command {
        let mix = match self.mix {
            Mix::Everything => Mix::ALL[self.random.random_range(0..Mix::ALL.len())],
            mix => mix,
        };
        let key = self.random.random_range(STRINGS);

        match (mix, self.random.random_range(0..10)) {
            (Mix::Transactions, 0..5) => Command::MSet(self.keys(STRINGS), self.value()),
            (Mix::Transactions, 5) => Command::MSetNx(self.keys(STRINGS), self.value()),
            (Mix::Transactions, 6) | (Mix::Caching, 0..2) => Command::Del(self.keys(STRINGS)),
            (Mix::Transactions, _) => Command::MGet(self.keys(STRINGS)),

            (Mix::Sequences, 0..2) => Command::Set { key, value: self.value(), ttl_ms: None },
            (Mix::Sequences | Mix::Scripts, _) => Command::Append(key, self.value()),

            (Mix::Caching, 2) => Command::Del(vec![key]),
            (Mix::Caching, 3..6) => Command::Absent(key),
            (Mix::Caching, 6 | 7) => Command::SetTagged(key, self.value()),
            (Mix::Caching, _) => Command::Get(key),

            (Mix::Queues, 0..3) | (Mix::Workers, _) => self.push(),
            (Mix::Queues, 3..6) => self.move_element(false),
            (Mix::Queues, 6..9) => Command::Pop { keys: self.keys(LISTS), blocks: false },
            (Mix::Queues, _) => Command::Range(self.random.random_range(LISTS)),

            (Mix::Burst, _) => Command::MSet(STRINGS.collect(), self.value()),
            (Mix::Relay, choice) => match self.last_list.take() {
                Some(from) => {
                    let to = if from == LISTS.start { LISTS.end - 1 } else { from - 1 };
                    self.last_list = (choice < 3).then_some(to);
                    Command::Move { from, to, blocks: false }
                }
                None if choice < 3 => {
                    let list = self.random.random_range(LISTS);
                    self.last_list = Some(list);
                    Command::Push(list, self.value())
                }
                None => Command::Pop { keys: LISTS.collect(), blocks: false },
            },

            (Mix::Everything, 0..3) => {
                Command::Set { key, value: self.value(), ttl_ms: Some(self.random.random_range(5..80)) }
            }
            (Mix::Everything, 3 | 4) => Command::Set { key, value: self.value(), ttl_ms: Some(LONG_TTL_MS) },
            (Mix::Everything, _) => Command::Publish(self.value()),
        }
    }

    fn move_element(&mut self, blocks: bool) -> Command {
        let keys = self.keys(LISTS);
        Command::Move { from: keys[0], to: keys[1], blocks }
    }

    fn several(&mut self, count: Range<usize>, choose: impl Fn(&mut Self) -> Command) -> Vec<Command> {
        (0..self.random.random_range(count)).map(|_| choose(self)).collect()
    }

    /// Returns at least two of the keys, in any order.
    fn keys(&mut self, all: Range<KeyId>) -> Vec<KeyId> {
        let mut keys: Vec<KeyId> = all.collect();
        keys.shuffle(&mut self.random);
        keys.truncate(self.random.random_range(2..=keys.len()));
        keys
    }

    fn value(&mut self) -> String {
        self.values += 1;
        format!("{}v{}", self.name, self.values)
    }
}
