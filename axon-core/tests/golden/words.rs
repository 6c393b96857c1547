//! The arguments of a command.

use super::fixture::{ScriptCluster, ScriptReplica};

/// The words of a command.
pub struct Words<'a> {
    pub plain: Vec<&'a str>,
    pub location: &'a str,
}

impl<'a> Words<'a> {
    pub fn parse(command: &'a str, location: &'a str) -> Self {
        Self { plain: command.split_whitespace().collect(), location }
    }

    /// Returns the value of the setting `name=value`.
    pub fn setting(&self, name: &str) -> Option<&'a str> {
        let settings = self.plain.iter().filter_map(|word| word.split_once('='));
        settings.filter(|(known, _)| *known == name).map(|(_, value)| value).next()
    }

    pub fn flag(&self, name: &str) -> bool {
        self.plain.contains(&name)
    }

    pub fn word(&self, at: usize) -> &'a str {
        self.plain.get(at).copied().unwrap_or_else(|| panic!("{}: too few words", self.location))
    }

    pub fn number(&self, at: usize) -> u64 {
        self.word(at).parse().unwrap_or_else(|_| panic!("{}: not a number", self.location))
    }

    /// Returns the numbers from `at` to the first word that is not a number.
    pub fn numbers(&self, at: usize) -> Vec<u64> {
        self.plain.iter().skip(at).map_while(|word| word.parse().ok()).collect()
    }

    pub fn via<'w>(&self, fixture: &'w ScriptCluster) -> &'w ScriptReplica {
        match self.setting("via") {
            Some(number) => fixture.replica(number.parse().unwrap()),
            None => fixture.first(),
        }
    }

    /// Returns the replicas whose numbers start at `at`, or all if there are no numbers.
    pub fn replicas(&self, at: usize, fixture: &ScriptCluster) -> Vec<ScriptReplica> {
        let numbers = self.numbers(at);
        let all = fixture.replicas.values();
        let wanted = all.filter(|one| numbers.is_empty() || numbers.contains(&one.number));
        wanted.cloned().collect()
    }
}
