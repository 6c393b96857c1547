//! Generates [`Command`](super::Command) and [`Outcome`](super::Outcome) from their tables.
//!
//! Each variant holds the type that defines it, and calls are dispatched by a `match`: nothing is
//! boxed on the path of a put.

/// Declares `Command`. A type's position in the table is its number in the log.
macro_rules! commands {
    ($($name:ident),* $(,)?) => {
        /// A change that every replica applies alike.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $(#[doc = concat!("See [`", stringify!($name), "`].")] $name($name),)*
        }

        $(
            impl From<$name> for Command {
                fn from(command: $name) -> Self {
                    Self::$name(command)
                }
            }
        )*

        impl Command {
            /// The names of all variants, in order.
            #[cfg(feature = "testing")]
            pub const NAMES: &[&str] = &[$(stringify!($name)),*];

            /// Returns the cluster version that every member must support before this is proposed.
            #[must_use]
            pub fn required_cluster_version(&self) -> u16 {
                match self { $(Self::$name(command) => ReplicatedCommand::required_cluster_version(command),)* }
            }

            /// Reports whether a client may send it under an idempotency key.
            pub(crate) const fn takes_idempotency_key(&self) -> bool {
                match self { $(Self::$name(_) => <$name as ReplicatedCommand>::TAKES_IDEMPOTENCY_KEY,)* }
            }

            pub(crate) fn space_use(&self) -> SpaceUse {
                match self { $(Self::$name(command) => ReplicatedCommand::space_use(command),)* }
            }

            pub(crate) fn is_read_only(&self) -> bool {
                match self { $(Self::$name(command) => ReplicatedCommand::is_read_only(command),)* }
            }

            pub(crate) fn hides_expired_keys(&self) -> bool {
                match self { $(Self::$name(command) => ReplicatedCommand::hides_expired_keys(command),)* }
            }

            pub(crate) fn parts(&self) -> usize {
                match self { $(Self::$name(command) => ReplicatedCommand::parts(command),)* }
            }

            pub(crate) fn check(&self, limits: &Limits) -> Checked {
                match self { $(Self::$name(command) => ReplicatedCommand::check(command, limits),)* }
            }

            /// Applies the command.
            pub(crate) fn apply(
                self,
                context: &mut Context<'_>,
            ) -> abort::Result<CommandResult> {
                match self { $(Self::$name(command) => command.apply(context),)* }
            }
        }
    };
}

/// Declares `Outcome` from lines of the form `tag => Variant` or `tag => Variant(Fields)`. The tag
/// is the outcome's first byte in stored rows.
macro_rules! outcomes {
    ($($(#[$doc:meta])* $tag:literal => $name:ident $(($fields:ty))?),* $(,)?) => {
        /// The outcome of an applied command.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Outcome {
            $($(#[$doc])* $name $(($fields))?,)*
        }

        impl Outcome {
            /// Appends its encoding in rows.
            pub(crate) fn put(&self, out: &mut bytes::BytesMut) {
                match self {
                    $(Self::$name $((only!(fields, $fields)))? => {
                        bytes::BufMut::put_u8(out, $tag);
                        $(<$fields as outcome::Stored>::put(fields, out);)?
                    })*
                }
            }

            /// Reads what [`put`](Self::put) appended.
            pub(crate) fn take(reader: &mut crate::machine::rows::RowReader) -> storage::Result<Self> {
                let [tag] = reader.array()?;
                Ok(match tag {
                    $($tag => Self::$name $((<$fields as outcome::Stored>::take(reader)?))?,)*
                    other => return Err(crate::machine::corrupt("an outcome", format_args!("tag {other}"))),
                })
            }
        }
    };
}

/// Expands to `$name`, and ignores `$part`.
///
/// A `$(...)?` group must mention the metavariable that decides whether it is present. This lets
/// `outcomes!` bind `fields` only for the variants that have any.
macro_rules! only {
    ($name:ident, $part:ty) => {
        $name
    };
}
