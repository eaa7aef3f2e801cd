//! Tagged configs: a `config` field whose fields depend on a type word beside it, as in rules and flow nodes.

/// Declares the types of a tagged config, one row each: `Variant(Config) => "word",`.
///
/// The first enum gets the type words, and names the field that holds them. The second enum gets the typed configs,
/// with their reader, writer and schema. A row's doc comment describes the type in the OpenAPI document.
///
/// A row that ends in `or Variant(Config) if test` has a second form, which is read if `test(config)` is true.
macro_rules! tagged {
    (
        $(#[$type_doc:meta])* pub enum $type:ident => $tag:literal;
        $(#[$doc:meta])* pub enum $name:ident {$(
            $(#[$row_doc:meta])*
            $variant:ident($config:ty) => $word:literal $(or $other:ident($other_config:ty) if $test:path)?,
        )+}
    ) => {
        $crate::choice! {
            $(#[$type_doc])*
            pub enum $type { $($(#[$row_doc])* $variant => $word,)+ }
        }

        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, bincode::Encode, bincode::Decode)]
        pub enum $name {
            $($(#[$row_doc])* $variant($config),)+
            $($(#[doc = concat!("The second form of `", $word, "`.")] $other($other_config),)?)+
        }

        const _: () = {
            use $crate::fields::fault::Faults;
            use $crate::fields::record::Field;
            use $crate::fields::shape::{Payload, Variant};
            use $crate::value::Value;

            impl $name {
                /// Reads `config` as the config of the type `kind`. Returns `None` if it has faults.
                pub fn read(kind: $type, config: &Value, faults: &mut Faults) -> Option<Self> {
                    match kind {$(
                        $($type::$variant if $test(config) => Field::read(config, faults).map(Self::$other),)?
                        $type::$variant => Field::read(config, faults).map(Self::$variant),
                    )+}
                }

                /// Returns the config as a value, with every default filled in.
                pub fn write(&self) -> Value {
                    match self {$(
                        Self::$variant(config) => config.write(),
                        $(Self::$other(config) => config.write(),)?
                    )+}
                }

                /// Returns the type that this config belongs to.
                pub fn kind(&self) -> $type {
                    match self { $(Self::$variant(_) $(| Self::$other(_))? => $type::$variant,)+ }
                }

                /// Describes the config of every type.
                pub fn payload() -> Payload {
                    let variants = vec![$(Variant {
                        word: $word,
                        docs: concat!($(stringify!($row_doc), "\n"),*),
                        forms: vec![<$config>::shape() $(, <$other_config>::shape())?],
                        narrows: None,
                    }),+];
                    Payload::Tagged { tag: $tag, variants }
                }
            }
        };
    };
}
pub(crate) use tagged;
