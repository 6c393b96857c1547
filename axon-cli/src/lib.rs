//! The `axon` command as a library. With [`Commands`], your own program has all that operates an
//! embedded cluster. That type is the stable API of this crate.

// Each module uses only those above it:
//
// | module | |
// |---|---|
// | `failure` | errors with their next step and exit code |
// | `values` | keys, times and durations as arguments, and as text |
// | `interrupt` | signals, and the report of what a command has changed so far |
// | `terminal` | output, tables, progress bars and prompts |
// | `context` | the file of named clusters |
// | `connection` | which cluster is meant, and requests to it |
// | `commands` | the tree of commands; a file for each group has their arguments, help and code |
// | `help` | adds the examples of `examples.txt`, the groups of commands and the aliases |
// | `program` | chooses between these commands and those of a node and the launcher, and runs them |

mod commands;
mod connection;
mod context;
mod failure;
mod help;
mod interrupt;
mod program;
mod retry_key;
mod terminal;
mod values;

pub use program::Commands;
#[doc(hidden)]
pub use program::main;
