//! The commands that messages and help texts name.
//!
//! Axon's texts are written with `axon`, `axon-server` and `axon-launcher`. A program that has these
//! commands under other names says so once, and each text is renamed where it leaves Axon.

use std::sync::OnceLock;

static CURRENT: OnceLock<Names> = OnceLock::new();

/// What the users of this program type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Names {
    /// In place of `axon`.
    pub client: &'static str,
    /// In place of `axon-server`.
    pub server: &'static str,
    /// In place of `axon-server run`.
    pub run: &'static str,
    /// In place of `axon-launcher`.
    pub launcher: &'static str,
    /// What each flag of `run` has after its dashes.
    pub flag_prefix: &'static str,
    /// What the variable of each setting begins with.
    pub variable_prefix: &'static str,
}

impl Names {
    /// The names in Axon's texts.
    pub const AXON: Self = Self {
        client: "axon",
        server: "axon-server",
        run: "axon-server run",
        launcher: "axon-launcher",
        flag_prefix: "",
        variable_prefix: "AXON_",
    };

    /// Returns the names of this process.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.get().copied().unwrap_or(Self::AXON)
    }

    /// Makes these the names of this process, unless it has adopted others before.
    pub fn adopt(self) {
        CURRENT.get_or_init(|| self);
    }

    /// Renames the commands that `message` has in backticks. The rest may be a user's text.
    #[must_use]
    pub fn in_message(&self, message: &str) -> String {
        self.rename(message, |before| before == Some('`'))
    }

    /// Renames every command in `help`, which has no text of a user.
    #[must_use]
    pub fn in_help(&self, help: &str) -> String {
        self.rename(help, |before| before.is_none_or(|sign| " \n`('".contains(sign)))
    }

    /// Renames the commands that follow a character of which `may_begin` approves.
    fn rename(&self, text: &str, may_begin: impl Fn(Option<char>) -> bool) -> String {
        // A name comes before those that it begins with.
        let names = [
            (Self::AXON.run, self.run),
            (Self::AXON.server, self.server),
            (Self::AXON.launcher, self.launcher),
            (Self::AXON.client, self.client),
        ];

        let mut renamed = String::with_capacity(text.len());
        let mut copied = 0;
        for (at, _) in text.match_indices(Self::AXON.client) {
            let is_at = |name: &str| {
                let rest = text[at..].strip_prefix(name);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\n', '`']))
            };
            if may_begin(text[..at].chars().next_back())
                && let Some((old, new)) = names.iter().find(|(old, _)| is_at(old))
            {
                renamed.extend([&text[copied..at], new]);
                copied = at + old.len();
            }
        }
        renamed + &text[copied..]
    }
}

/// Renames the commands in `message` for this process: see [`Names::in_message`].
pub fn renamed(message: impl AsRef<str>) -> String {
    Names::current().in_message(message.as_ref())
}

/// Returns the flag of the setting `name`, as the command that runs a node has it in this process.
#[must_use]
pub fn run_flag(name: &str) -> String {
    format!("--{}{name}", Names::current().flag_prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: Names =
        Names { client: "shop meta", server: "shop meta", run: "shop serve", ..Names::AXON };

    #[test]
    fn a_message_keeps_everything_but_its_quoted_commands() {
        let message =
            "é `axon doctor`, `axon-server run`, `axon-server restore`, `axon_core`: axon x";
        let expected =
            "é `shop meta doctor`, `shop serve`, `shop meta restore`, `axon_core`: axon x";
        assert_eq!(SHOP.in_message(message), expected);
        assert_eq!(Names::AXON.in_message(message), message);
    }

    #[test]
    fn help_keeps_its_paths() {
        let help = "axon ls | axon-server restore s3://b/axon ./axon-data axon-x\n  $(axon get)";
        let expected =
            "shop meta ls | shop meta restore s3://b/axon ./axon-data axon-x\n  $(shop meta get)";
        assert_eq!(SHOP.in_help(help), expected);
    }
}
