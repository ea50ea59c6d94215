//! Random choices that are written down: the same list of choices makes the same statement again, and a shorter list
//! makes a smaller one. So whoever generates need not know how to make things smaller; it only keeps to one rule, that
//! 0 is the simplest choice.

use fastrand::Rng;

/// Where choices come from, and which were made.
pub struct Choices {
    replayed: Vec<u32>,
    /// `None` once only a list is replayed: beyond its end everything is 0.
    random: Option<Rng>,
    made: Vec<u32>,
    parts: Vec<(usize, usize)>,
    names: usize,
    /// Whether the grammar is PostgreSQL's, with time zones, instead of the part that DuckDB shares with us.
    pub is_postgresql: bool,
}

impl Choices {
    pub fn seeded(seed: u64) -> Choices {
        Choices { random: Some(Rng::with_seed(seed)), ..Choices::replayed(Vec::new()) }
    }

    pub fn replayed(list: Vec<u32>) -> Choices {
        Choices { replayed: list, random: None, made: Vec::new(), parts: Vec::new(), names: 0, is_postgresql: false }
    }

    /// A number below `count`, which is not 0.
    pub fn below(&mut self, count: usize) -> usize {
        let bound = u32::try_from(count).expect("few alternatives");
        let choice = match (&mut self.random, self.replayed.get(self.made.len())) {
            (Some(random), _) => random.u32(..bound),
            (None, Some(choice)) => choice % bound,
            (None, None) => 0,
        };
        self.made.push(choice);
        choice as usize
    }

    /// True once in `count` times, which are at least 2; false is the simpler choice.
    pub fn once_in(&mut self, count: usize) -> bool {
        self.below(count) + 1 == count
    }

    /// One of them; the first is the simplest.
    pub fn of<'a, T: ?Sized>(&mut self, alternatives: &[&'a T]) -> &'a T {
        alternatives[self.below(alternatives.len())]
    }

    /// Makes something whose choices can be left out, or put in the place of what it is a part of.
    pub fn part<T>(&mut self, make: impl FnOnce(&mut Choices) -> T) -> T {
        let start = self.made.len();
        let made = make(self);
        self.parts.push((start, self.made.len()));
        made
    }

    /// At least `least` and at most `most` items.
    pub fn list<T>(&mut self, least: usize, most: usize, mut item: impl FnMut(&mut Choices) -> T) -> Vec<T> {
        let mut items = Vec::new();
        while items.len() < most {
            let next = self.part(|choices| {
                let more = choices.below(5) > 1;
                (more || items.len() < least).then(|| item(choices))
            });
            match next {
                Some(next) => items.push(next),
                None => break,
            }
        }
        items
    }

    /// A name that this statement does not have yet.
    pub fn name(&mut self, first: char) -> String {
        self.names += 1;
        format!("{first}{}", self.names)
    }

    /// All choices, and the first and last of each part.
    pub fn into_made(self) -> (Vec<u32>, Vec<(usize, usize)>) {
        (self.made, self.parts)
    }
}
