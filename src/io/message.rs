//! A macro that builds protobuf messages. Those of Envoy are `#[non_exhaustive]`, so a struct expression cannot create them.

/// Returns the default value of a type with these fields set: `message!(Node { id, cluster: name.into() })`.
/// With `..other` at the end, the remaining fields come from that value.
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
