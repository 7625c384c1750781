//! The form of the table of problems.

use serde::{Deserialize, Serialize};

/// Whether an operator has to act.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    #[default]
    Problem,
    /// A note does not change the exit code of `lictor status`.
    Note,
}

/// The properties that all problems of a kind share.
pub struct KindRow {
    pub name: &'static str,
    pub severity: Severity,
    /// Whether the metric `lictor.problems` has this kind as a label.
    pub is_counted: bool,
    /// The description for the manual, in Markdown.
    pub manual: &'static str,
}

/// Declares the enums `Kind` and `Code` with their rows.
macro_rules! table {
    ($(
        $(#[doc = $manual:literal])+
        $kind:ident = $kind_name:literal, $severity:ident, is_counted: $is_counted:literal {
            $($code:ident = $name:expr, $summary:literal, $advice:literal;)+
        }
    )+) => {
        /// A group of problems.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind {
            $($kind,)+
        }

        /// The precise identity of a problem or a note.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $($($code,)+)+
        }

        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$kind,)+];

            pub fn row(self) -> &'static KindRow {
                match self {
                    $(Kind::$kind => &KindRow {
                        name: $kind_name,
                        severity: Severity::$severity,
                        is_counted: $is_counted,
                        manual: concat!($($manual),+),
                    },)+
                }
            }
        }

        impl Code {
            pub const ALL: &[Code] = &[$($(Code::$code,)+)+];

            pub fn kind(self) -> Kind {
                match self {
                    $($(Code::$code)|+ => Kind::$kind,)+
                }
            }

            pub fn row(self) -> &'static ProblemRow {
                match self {
                    $($(Code::$code => &ProblemRow { kind: $kind_name, name: $name, summary: $summary, advice: $advice },)+)+
                }
            }
        }
    };
}

pub(super) use table;
