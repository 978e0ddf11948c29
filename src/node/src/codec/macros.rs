//! Declarations of how types are encoded. See [`wire`](super::wire) for what they expand to.
//!
//! A *tag* is the number of a field in its message.

/// Declares how a struct is encoded: `TAG FIELD [as ENCODING], …`.
///
/// `; FIELD` at the end is an enum that [`one_of!`] declares. Each of its variants is a field of
/// the struct's own message, so the struct and the enum must not use the same tag. It may have
/// another field after the enum, with a higher tag than those of the variants.
///
/// Fields that are not encoded come from the struct after `..`. If the fields alone do not make up
/// the value, an expression after `=>` builds it from them.
macro_rules! message {
    ($type:ty {
        $($tag:literal $field:ident $(as $encoding:ident)?),* $(; $one_of:ident $(, $last_tag:literal $last:ident)?)?
    } $(..$rest:expr)? $(=> $value:expr)?) => {
        impl MessageFields for $type {
            fn write_fields(&self, out: &mut Output) {
                let Self { $($field,)* $($one_of, $($last,)?)? .. } = self;
                write_fields!(out; $($tag $field $(as $encoding)?),* $(; $one_of)?);
                $($(write_fields!(out; $last_tag $last);)?)?
            }

            fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
                read_fields!(input, stringify!($type); $($tag $field $(as $encoding)?),* $(; $one_of)?);
                $($(read_fields!(input, stringify!($type); $last_tag $last);)?)?
                Ok(value!([$($value)?] { $($field,)* $($one_of, $($last,)?)? $(..$rest)? }))
            }
        }
    };
}

/// Declares how private types are encoded in a [checkpoint](crate::record::Checkpoint).
///
/// The declarations follow the types themselves. A field without a tag is a compile error.
macro_rules! checkpointed {
    ($($declarations:tt)+) => {
        const _: () = {
            use $crate::codec::wire::*;

            $($declarations)+
        };
    };
}

/// The value of a decoded message: a struct of its fields, or the expression after `=>`.
macro_rules! value {
    ([] $fields:tt) => { Self $fields };
    ([$value:expr] $fields:tt) => { $value };
}

/// Declares how the variants of an enum are encoded, in ascending order of their tags.
///
/// | declaration | encoding |
/// |---|---|
/// | `TAG VARIANT { 1 FIELD, … }`, `TAG VARIANT(1 FIELD, …)` | a message with fields, as in [`message!`] |
/// | `TAG VARIANT { FIELD }`, `TAG VARIANT(FIELD)` | the value of the only field |
/// | `TAG VARIANT { FIELD, OTHER = VALUE }` | the same; OTHER is not encoded, and decodes as VALUE |
///
/// Use the first form for a new variant, unless its only field is a message. A number or text can
/// never get a second field.
macro_rules! one_of {
    ($type:ty { $($tag:literal $variant:ident $fields:tt),+ $(,)? }) => {
        impl MessageFields for $type {
            fn write_fields(&self, out: &mut Output) {
                match self {
                    $(variant!(pattern $variant $fields) => variant!(write out $tag $fields),)+
                }
            }

            fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
                let last = [$($tag),+].into_iter().fold(0, u32::max);
                while let Some(tag) = input.next_until(last) {
                    let variant = match tag {
                        $($tag => variant!(read input $tag $variant $fields),)+
                        _ => {
                            input.skip()?;
                            continue;
                        }
                    };
                    input.done = last;
                    return Ok(variant);
                }
                Err(CodecError::Missing { what: stringify!($type) }.into())
            }
        }
    };
}

/// The pattern, the encoder and the decoder of one variant in [`one_of!`].
macro_rules! variant {
    (pattern $variant:ident ($field:ident)) => { Self::$variant($field) };
    (pattern $variant:ident ($($tag:literal $field:ident),+)) => { Self::$variant($($field),+) };
    (pattern $variant:ident { $field:ident $(, $other:ident = $value:expr)* }) => {
        Self::$variant { $field, .. }
    };
    (pattern $variant:ident { $($tag:literal $field:ident),* $(; $one_of:ident)? }) => {
        Self::$variant { $($field,)* $($one_of)? }
    };

    (write $out:ident $tag:literal ($field:ident)) => { $out.value($tag, $field) };
    (write $out:ident $tag:literal { $field:ident $($other:tt)* }) => { $out.value($tag, $field) };
    (write $out:ident $tag:literal {}) => { $out.message($tag, |_| ()) };
    (write $out:ident $tag:literal ($($fields:tt)+)) => { variant!(write $out $tag { $($fields)+ }) };
    (write $out:ident $tag:literal { $($fields:tt)+ }) => {
        $out.message($tag, |out| write_fields!(out; $($fields)+))
    };

    (read $input:ident $tag:literal $variant:ident ($field:ident)) => {
        Self::$variant(Value::get($input.at($tag, stringify!($variant)))?)
    };
    (read $input:ident $tag:literal $variant:ident { $field:ident $(, $other:ident = $value:expr)* }) => {
        Self::$variant { $field: Value::get($input.at($tag, stringify!($variant)))?, $($other: $value,)* }
    };
    (read $input:ident $tag:literal $variant:ident ($($field_tag:literal $field:ident),+)) => {
        $input.at($tag, stringify!($variant)).message(|input| {
            read_fields!(input, stringify!($variant); $($field_tag $field),+);
            Ok(Self::$variant($($field),+))
        })?
    };
    (read $input:ident $tag:literal $variant:ident {
        $($field_tag:literal $field:ident),* $(; $one_of:ident)?
    }) => {
        $input.at($tag, stringify!($variant)).message(|_input| {
            read_fields!(_input, stringify!($variant); $($field_tag $field),* $(; $one_of)?);
            Ok(Self::$variant { $($field,)* $($one_of)? })
        })?
    };
}

/// Writes local variables as fields, declared as in [`message!`].
macro_rules! write_fields {
    ($out:ident; $($tag:literal $field:ident $(as $encoding:ident)?),* $(; $one_of:ident)?) => {{
        $(encoding!([$($encoding)?] write($field, $tag, $out));)*
        $(MessageFields::write_fields($one_of, $out);)?
    }};
}

/// Reads fields into new local variables. Errors name them as fields of `TYPE`.
macro_rules! read_fields {
    ($input:ident, $type:expr; $($tag:literal $field:ident $(as $encoding:ident)?),* $(; $one_of:ident)?) => {
        $(let $field = encoding!(
            [$($encoding)?] read($input.at($tag, concat!($type, ".", stringify!($field))))
        )?;)*
        $(let $one_of = MessageFields::read_fields($input)?;)?
    };
}

/// Calls a function of [`Field`], or of the module that is named instead.
macro_rules! encoding {
    ([] $function:ident $arguments:tt) => { Field::$function $arguments };
    ([$encoding:ident] $function:ident $arguments:tt) => { $encoding::$function $arguments };
}

/// Gives the variants of an enum without content their numbers. Without a variant 0, a missing
/// field is an error.
macro_rules! numbered {
    ($type:ty { $($variant:ident = $number:literal),+ $(,)? }) => {
        number!(
            $type: |value| match value { $(<$type>::$variant => $number,)+ },
            |number, what| match number as u32 {
                $($number => Ok(<$type>::$variant),)+
                number => Err(CodecError::unknown(what, number).into()),
            }
        );
    };
}

/// Implements [`Number`] by a conversion in each direction.
macro_rules! number {
    ($type:ty: |$value:pat_param| $to:expr, |$number:ident, $what:pat_param| $from:expr) => {
        impl Number for $type {
            fn to_u64(self) -> u64 {
                let $value = self;
                $to
            }

            fn from_u64($number: u64, $what: &'static str) -> Decoded<Self> {
                $from
            }
        }

        impl Value for $type {
            const IS_NUMBER: bool = true;

            fn put(&self, out: &mut Output) {
                out.varint(self.to_u64());
            }

            fn get(input: &mut Input<'_>) -> Decoded<Self> {
                Self::from_u64(input.varint()?, input.what)
            }

            fn absent(what: &'static str) -> Decoded<Self> {
                Self::from_u64(0, what)
            }

            fn is_default(&self) -> bool {
                self.to_u64() == 0
            }
        }
    };
}
