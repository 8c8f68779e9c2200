//! Defines messages with their protobuf and JSON forms, so that the build needs no `protoc`.

/// Defines messages. A field is `NUMBER name: TYPE,` or `NUMBER name as "JSON NAME": TYPE,`.
///
/// A type is that of protobuf, `[TYPE]` for a list, or `(NAMES)` for an enumeration. The members of
/// a `oneof` are ordinary fields, which have the same encoding.
macro_rules! messages {
    ($($name:ident { $($fields:tt)* })*) => { $(messages!(@next $name [] $($fields)*);)* };

    // Takes the next field, and translates its type.
    (@next $name:ident $done:tt $tag:tt $field:ident $(as $json:tt)?: $kind:tt, $($rest:tt)*) => {
        messages!(@type $kind ($name $done {$tag $field [$($json)?]} $($rest)*));
    };
    (@type bool $state:tt) => { messages!(@add [bool] [bool] [] $state); };
    (@type int64 $state:tt) => { messages!(@add [int64] [i64] [] $state); };
    (@type uint32 $state:tt) => { messages!(@add [uint32] [u32] [] $state); };
    (@type uint64 $state:tt) => { messages!(@add [uint64] [u64] [] $state); };
    (@type string $state:tt) => { messages!(@add [string] [String] [] $state); };
    (@type bytes $state:tt) => { messages!(@add [bytes = "bytes"] [Bytes] [] $state); };
    (@type ($names:ident) $state:tt) => { messages!(@add [int32] [i32] [$names] $state); };
    (@type [string] $state:tt) => { messages!(@add [string, repeated] [Vec<String>] [] $state); };
    (@type [bytes] $state:tt) => {
        messages!(@add [bytes = "bytes", repeated] [Vec<Bytes>] [] $state);
    };
    (@type [($names:ident)] $state:tt) => {
        messages!(@add [int32, repeated] [Vec<i32>] [$names] $state);
    };
    (@type [$of:ident] $state:tt) => { messages!(@add [message, repeated] [Vec<$of>] [] $state); };
    (@type $of:ident $state:tt) => { messages!(@add [message, optional] [Option<$of>] [] $state); };
    (@add $attribute:tt $type:tt $names:tt
        ($name:ident [$($done:tt)*] {$($head:tt)*} $($rest:tt)*)
    ) => {
        messages!(@next $name [$($done)* {$($head)* $attribute $type $names}] $($rest)*);
    };

    // All fields are translated.
    (@next $name:ident [$({
        $tag:tt $field:ident [$($json:tt)?] [$($attribute:tt)*] [$($type:tt)*] [$($names:ident)?]
    })*]) => {
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $(#[prost($($attribute)*, tag = $tag)] pub $field: $($type)*,)*
        }

        #[allow(unused_mut, unused_variables, reason = "some messages have no fields")]
        impl Json for $name {
            fn write(&self, _: Names, out: &mut String) {
                let mut object = ObjectWriter::new(out);
                $(object.field(
                    [$($json,)? stringify!($field)][0],
                    &self.$field,
                    [$($names,)? NO_NAMES][0],
                );)*
                object.end();
            }

            fn read(value: serde_json::Value, _: Names) -> Result<Self, JsonError> {
                let mut object = ObjectReader::new(value)?;
                Ok(Self {
                    $($field: object
                        .field([$($json,)? stringify!($field)][0], [$($names,)? NO_NAMES][0])?,)*
                })
            }
        }
    };
}

pub(crate) use messages;
