//! A recorded sequence of random choices. The same sequence generates the same statement, and a shorter sequence
//! generates a smaller one. Generators therefore need no shrinking logic; their only rule is that 0 is the simplest
//! choice.

use fastrand::Rng;

use super::scope::ColumnNames;

/// A source of random or replayed choices that records each one.
pub struct Choices {
    replayed: Vec<u32>,
    /// `None` during a replay, in which every choice beyond the end of the list is 0.
    rng: Option<Rng>,
    recorded: Vec<u32>,
    /// The start and end index in `recorded` of each part; see [`Choices::part`].
    parts: Vec<(usize, usize)>,
    alias_count: usize,
    /// Whether to generate PostgreSQL's grammar, including time zones. Otherwise only syntax that both DuckDB and
    /// Overlay accept is generated.
    pub is_postgresql: bool,
    /// The names of the columns in the table that is queried.
    pub names: ColumnNames,
}

impl Choices {
    pub fn seeded(seed: u64) -> Choices {
        Choices { rng: Some(Rng::with_seed(seed)), ..Choices::replayed(Vec::new()) }
    }

    pub fn replayed(list: Vec<u32>) -> Choices {
        Choices {
            replayed: list,
            rng: None,
            recorded: Vec::new(),
            parts: Vec::new(),
            alias_count: 0,
            is_postgresql: false,
            names: ColumnNames::default(),
        }
    }

    /// Returns a number below `count`, which must not be 0.
    pub fn below(&mut self, count: usize) -> usize {
        let bound = u32::try_from(count).expect("the count fits in u32");
        let choice = match (&mut self.rng, self.replayed.get(self.recorded.len())) {
            (Some(random), _) => random.u32(..bound),
            (None, Some(choice)) => choice % bound,
            (None, None) => 0,
        };
        self.recorded.push(choice);
        choice as usize
    }

    /// Returns true with probability `1 / count`, where `count` is at least 2. False is the simpler choice.
    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) + 1 == count
    }

    /// Picks one of the alternatives; the first is the simplest.
    pub fn pick<'a, T: ?Sized>(&mut self, alternatives: &[&'a T]) -> &'a T {
        alternatives[self.below(alternatives.len())]
    }

    /// Runs a generator and records its choices as one part, which the shrinker may remove or substitute for an
    /// enclosing part.
    pub fn part<T>(&mut self, generate: impl FnOnce(&mut Choices) -> T) -> T {
        let start = self.recorded.len();
        let value = generate(self);
        self.parts.push((start, self.recorded.len()));
        value
    }

    /// Generates between `min` and `max` items, inclusive.
    pub fn list<T>(&mut self, min: usize, max: usize, mut item: impl FnMut(&mut Choices) -> T) -> Vec<T> {
        let mut items = Vec::new();
        while items.len() < max {
            let next = self.part(|choices| {
                let wants_more = choices.below(5) > 1;
                (wants_more || items.len() < min).then(|| item(choices))
            });
            match next {
                Some(next) => items.push(next),
                None => break,
            }
        }
        items
    }

    /// Returns an alias that is unique within the statement.
    pub fn unique_alias(&mut self, prefix: char) -> String {
        self.alias_count += 1;
        format!("{prefix}{}", self.alias_count)
    }

    /// Returns all choices, and the start and end index of each part.
    pub fn into_recorded(self) -> (Vec<u32>, Vec<(usize, usize)>) {
        (self.recorded, self.parts)
    }
}
