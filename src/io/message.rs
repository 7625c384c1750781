//! Builds the Protocol Buffers of other crates, which permit no struct expression because they may gain fields.

/// Returns the default value of a type with these fields set: `message!(Node { id, cluster: name.into() })`.
#[macro_export]
macro_rules! message {
    ($type:path { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $crate::message!($type { $($field $(: $value)?,)* ..<$type>::default() })
    };
    ($type:path { $($field:ident $(: $value:expr)?,)* ..$others:expr }) => {{
        let mut message: $type = $others;
        $(message.$field = $crate::message!(@value $field $($value)?);)*
        message
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
