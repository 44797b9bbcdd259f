//! Macros that implement both directions of a conversion from one declaration.
//!
//! Each line reads `RustType = ProtobufType`. A field is `name`, or `rust_name as protobuf_name`, and its two types
//! select its conversion. A field or variant that either side has and the declaration lacks is a compile error.
//!
//! The caller imports `Proto`, `DecodeError` and `from_proto`.

/// Structs. `flatten` names a nested struct whose fields belong directly to the message. `require` names a mandatory
/// field whose type cannot use `required!` because of the orphan rule.
#[macro_export]
macro_rules! messages {
    ($(
        $rust:ty = $proto:path { $($field:ident $(as $renamed:ident)?),* $(,)? }
        $(require $required:ident)?
        $(flatten $nested:ident: $nested_type:ident { $($inner:ident $(as $inner_renamed:ident)?),* $(,)? })?;
    )*) => {$(
        impl Proto<$proto> for $rust {
            fn to_proto(&self) -> $proto {
                $(let $field = self.$field.to_proto();)*
                $(let $required = Some(self.$required.to_proto());)?
                $($(let $inner = self.$nested.$inner.to_proto();)*)?
                $proto { $($required,)? $($($renamed:)? $field,)* $($($($inner_renamed:)? $inner,)*)? }
            }

            fn from_proto(proto: $proto) -> Result<Self, DecodeError> {
                let $proto { $($required,)? $($($renamed:)? $field,)* $($($($inner_renamed:)? $inner,)*)? } = proto;
                Ok(Self {
                    $($required: from_proto($crate::codec::required($required, stringify!($required))?)?,)?
                    $($field: from_proto($field)?,)*
                    $($nested: $nested_type { $($inner: from_proto($inner)?),* },)?
                })
            }
        }
    )*};
}

/// Structs with one field that comes from the row's key. Implements `Row`.
macro_rules! keyed_rows {
    ($(
        $rust:ty = $proto:path { $($field:ident $(as $renamed:ident)?),* $(,)? }
        with $key_field:ident = |$key:ident: &$key_type:ty| $from_key:expr;
    )*) => {$(
        impl Row<$key_type, $proto> for $rust {
            fn to_row(&self) -> $proto {
                $(let $field = self.$field.to_proto();)*
                $proto { $($($renamed:)? $field),* }
            }

            fn from_row($key: &$key_type, proto: $proto) -> Result<Self, DecodeError> {
                let $proto { $($($renamed:)? $field),* } = proto;
                Ok(Self { $key_field: $from_key, $($field: from_proto($field)?),* })
            }
        }
    )*};
}

/// Messages without a struct of their own. Their fields become a tuple, a single value or `()`.
#[macro_export]
macro_rules! tuples {
    ($($rust:ty = $proto:path { $($field:ident),* };)*) => {$(
        // Both lints apply only to a message with a single field.
        #[allow(unused_parens, clippy::needless_question_mark)]
        impl Proto<$proto> for $rust {
            fn to_proto(&self) -> $proto {
                let ($($field),*) = self;
                $proto { $($field: $field.to_proto()),* }
            }

            fn from_proto(proto: $proto) -> Result<Self, DecodeError> {
                let $proto { $($field),* } = proto;
                Ok(($(from_proto($field)?),*))
            }
        }
    )*};
}

/// Structs that are encoded as their only field.
macro_rules! newtypes {
    ($($rust:ident.$field:tt = $proto:ty;)*) => {$(
        impl Proto<$proto> for $rust {
            fn to_proto(&self) -> $proto {
                self.$field.to_proto()
            }

            fn from_proto(proto: $proto) -> Result<Self, DecodeError> {
                Ok(Self { $field: from_proto(proto)? })
            }
        }
    )*};
}

/// Lets a type be a mandatory field of other messages, where protobuf has an `Option`. The text names it in the error.
macro_rules! required {
    ($($rust:ty = $proto:ty, $what:literal;)*) => {$(
        impl Proto<Option<$proto>> for $rust {
            fn to_proto(&self) -> Option<$proto> {
                Some(Proto::<$proto>::to_proto(self))
            }

            fn from_proto(proto: Option<$proto>) -> Result<Self, DecodeError> {
                from_proto(super::required(proto, $what)?)
            }
        }
    )*};
}

/// An enum with data. A variant is `Rust(value) = Protobuf`, or `Rust { fields } = Protobuf(module::Message)`.
#[macro_export]
macro_rules! oneof {
    ($rust:ty = $proto:path {$(
        $variant:ident $(($value:ident))? $({ $($field:ident),* })? = $case:ident $(($module:ident::$message:ident))?,
    )*}) => {
        impl Proto<$proto> for $rust {
            fn to_proto(&self) -> $proto {
                type Oneof = $proto;
                match self {$(
                    Self::$variant $(($value))? $({ $($field),* })? => {
                        Oneof::$case($($value.to_proto())? $($module::$message { $($field: $field.to_proto()),* })?)
                    }
                )*}
            }

            fn from_proto(proto: $proto) -> Result<Self, DecodeError> {
                type Oneof = $proto;
                Ok(match proto {$(
                    Oneof::$case($($value)? $($module::$message { $($field),* })?) => {
                        Self::$variant $((from_proto($value)?))? $({ $($field: from_proto($field)?),* })?
                    }
                )*})
            }
        }
    };
}

/// Enums without data. `UNSPECIFIED` is `None` in an optional field, and an error in any other.
macro_rules! enums {
    ($($rust:ident = $proto:path { $($variant:ident),* }, $what:literal;)*) => {$(
        impl Proto<i32> for Option<$rust> {
            fn to_proto(&self) -> i32 {
                match self {
                    None => <$proto>::Unspecified.into(),
                    $(Some($rust::$variant) => <$proto>::$variant.into(),)*
                }
            }

            fn from_proto(number: i32) -> Result<Self, DecodeError> {
                match <$proto>::try_from(number) {
                    Ok(<$proto>::Unspecified) => Ok(None),
                    $(Ok(<$proto>::$variant) => Ok(Some($rust::$variant)),)*
                    Err(_) => Err(DecodeError::unknown($what, number)),
                }
            }
        }

        impl Proto<i32> for $rust {
            fn to_proto(&self) -> i32 {
                Some(*self).to_proto()
            }

            fn from_proto(number: i32) -> Result<Self, DecodeError> {
                super::required(from_proto(number)?, $what)
            }
        }
    )*};
}
