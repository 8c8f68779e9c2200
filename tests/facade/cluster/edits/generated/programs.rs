//! The programs of some fragments of a type, in four places, with two versions.

use std::collections::BTreeMap;

use quorate::state::{Context, Map, Queries, Query, Replicated};
use quorate_shard::ShardsBuilder;
use serde::{Deserialize, Serialize};

use super::super::Part;

/// What a fragment stores, whatever it calls it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Field {
    /// Every fragment has this.
    Common,
    /// The edits rename, move or remove this.
    Edited,
    Added,
}

pub(super) type Fields = BTreeMap<Field, u64>;

pub(super) trait Fragment: Part {
    /// The name under which each field is stored.
    const STORES: &[(Field, &str)];
    /// A further name that it reads.
    const ALIAS: Option<&str> = None;
    /// What its rule adds to each number.
    const FEE: u64 = 0;
    /// Whether its version 2 declares that it has removed the field `x`.
    const DECLARES: bool = false;

    fn field(&mut self, field: Field) -> Option<&mut u64>;
}

macro_rules! fragment {
    ($name:ident { $($body:tt)* } $($field:ident: $stored:literal = $($path:ident).+),* $(; $($constant:item)+)?) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        pub(super) struct $name { common: u64, $($body)* }

        impl Fragment for $name {
            const STORES: &[(Field, &str)] = &[(Field::Common, "common") $(, (Field::$field, $stored))*];
            $($($constant)+)?

            fn field(&mut self, field: Field) -> Option<&mut u64> {
                match field {
                    Field::Common => Some(&mut self.common),
                    $(Field::$field => Some(&mut self.$($path).+),)*
                    #[allow(unreachable_patterns, reason = "one fragment has all fields")]
                    _ => None,
                }
            }
        }
    };
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Inner {
    #[serde(default)]
    x: u64,
}

#[derive(Clone, Serialize)]
struct Constant(u64);

impl Default for Constant {
    fn default() -> Self {
        Self(7)
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fragment!(Base { #[serde(default)] x: u64 } Edited: "x" = x);
fragment!(Added { #[serde(default)] x: u64, #[serde(default)] y: u64 } Edited: "x" = x, Added: "y" = y);
fragment!(Removed {});
fragment!(Declared {}; const DECLARES: bool = true;);
fragment!(OtherRule { #[serde(default)] x: u64 } Edited: "x" = x; const FEE: u64 = 1000;);
fragment!(Renamed { #[serde(default)] z: u64 } Edited: "z" = z);
fragment!(Aliased { #[serde(default, alias = "x")] z: u64 } Edited: "z" = z; const ALIAS: Option<&str> = Some("x"););
fragment!(Moved { #[serde(default)] inner: Inner } Edited: "inner.x" = inner.x);
fragment!(Skipping { #[serde(default, skip_serializing_if = "is_zero")] x: u64 } Edited: "x" = x);
fragment!(Derived { #[serde(default)] x: u64, #[serde(skip_deserializing)] c: Constant } Edited: "x" = x);
fragment!(Unwritten {
    #[serde(default, skip_serializing)]
    #[allow(dead_code, reason = "it stands for the input of a migration")]
    x: u64
});
fragment!(Flattened { #[serde(flatten)] inner: Inner } Edited: "x" = inner.x);

fragment!(FlatRenamed { #[serde(flatten)] inner: RenamedInner } Edited: "z" = inner.z);

#[derive(Clone, Default, Serialize, Deserialize)]
struct RenamedInner {
    #[serde(default)]
    z: u64,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Hidden<F> {
    Only(F),
}

type Untagged = Hidden<Base>;
type UntaggedRenamed = Hidden<Renamed>;

impl<F: Default> Default for Hidden<F> {
    fn default() -> Self {
        Self::Only(F::default())
    }
}

impl<F: Fragment> Fragment for Hidden<F> {
    const STORES: &[(Field, &str)] = F::STORES;

    fn field(&mut self, field: Field) -> Option<&mut u64> {
        let Self::Only(inner) = self;
        inner.field(field)
    }
}

/// Holds one fragment.
pub(super) trait Place: Part {
    type Fragment: Fragment;

    fn fragment(&mut self) -> &mut Self::Fragment;
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Root<F>(F);

#[derive(Clone, Default, Serialize, Deserialize)]
enum Variant<F> {
    #[default]
    Empty,
    Full {
        content: F,
    },
}

impl<F: Fragment> Place for Root<F> {
    type Fragment = F;

    fn fragment(&mut self) -> &mut F {
        &mut self.0
    }
}

impl<F: Fragment> Place for Vec<F> {
    type Fragment = F;

    fn fragment(&mut self) -> &mut F {
        self.resize_with(2, F::default);
        &mut self[1]
    }
}

impl<F: Fragment> Place for Map<String, F> {
    type Fragment = F;

    fn fragment(&mut self) -> &mut F {
        // This key has the name of a field.
        self.entry("x".into()).or_default()
    }
}

impl<F: Fragment> Place for Variant<F> {
    type Fragment = F;

    fn fragment(&mut self) -> &mut F {
        if let Self::Empty = self {
            *self = Self::Full { content: F::default() };
        }
        let Self::Full { content } = self else { unreachable!() };
        content
    }
}

impl<F: Fragment> Place for Vec<Tagged<F>> {
    type Fragment = F;

    fn fragment(&mut self) -> &mut F {
        self.resize_with(2, || Tagged::Other { x: 7 });
        if let Tagged::Other { .. } = self[1] {
            self[1] = Tagged::Full(F::default());
        }
        let Tagged::Full(content) = &mut self[1] else { unreachable!() };
        content
    }
}

/// Its variants share the name of a field.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged<F> {
    Other { x: u64 },
    Full(F),
}

#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Value<P, const VERSION: u32>(P);

/// Stands for any of the types in a call, as the program of a client would.
pub(super) type AnyValue = Value<Root<Base>, 1>;

impl<P: Place, const VERSION: u32> Replicated for Value<P, VERSION> {
    const NAME: &str = "value";
    const VERSION: u32 = VERSION;
    const REMOVED: &[(u32, &str)] = match VERSION == 2 && P::Fragment::DECLARES {
        true => &[(2, "x"), (2, "*.x"), (2, "Full.content.x"), (2, "*.Full.x")],
        false => &[],
    };
    type Command = (Field, u64);
    type Reply = ();

    fn apply(&mut self, (field, number): (Field, u64), _: &Context) {
        self.0.fragment().field(field).into_iter().for_each(|it| *it = number + P::Fragment::FEE);
    }

    fn queries(queries: &mut Queries<Self>) {
        queries.add::<Read>();
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Read;

impl<P: Place, const VERSION: u32> Query<Value<P, VERSION>> for Read {
    const NAME: &str = "read";
    type Answer = Fields;

    fn answer(self, value: &Value<P, VERSION>) -> Fields {
        let mut place = value.0.clone();
        let read = |(field, _): &(Field, _)| Some((*field, *place.fragment().field(*field)?));
        P::Fragment::STORES.iter().filter_map(read).collect()
    }
}

#[derive(Clone, Copy)]
pub(super) struct Program {
    pub(super) fragment: &'static str,
    pub(super) place: &'static str,
    pub(super) version: u32,
    pub(super) register: fn(ShardsBuilder) -> ShardsBuilder,
    stores: &'static [(Field, &'static str)],
    alias: Option<&'static str>,
    pub(super) fee: u64,
}

impl Program {
    pub(super) fn fields(&self) -> impl Iterator<Item = Field> + use<> {
        self.stores.iter().map(|(field, _)| *field)
    }

    /// Returns whether this program reads a field as `writer` has stored it.
    pub(super) fn reads(&self, writer: &Self, field: Field) -> bool {
        let stored = writer.stores.iter().find(|(it, _)| *it == field);
        stored.is_none_or(|it| self.stores.contains(it) || self.alias == Some(it.1))
    }

    /// Returns whether the schema of this program is that of the fragment `Base`.
    pub(super) fn has_base_schema(&self) -> bool {
        ["Base", "Derived", "OtherRule", "Skipping", "Unwritten"].contains(&self.fragment)
    }

    /// Returns whether serde hides the fields of this program from the schema.
    pub(super) fn hides_fields(&self) -> bool {
        self.fragment.starts_with(['F', 'U']) && self.fragment != "Unwritten"
            || self.place == "a tagged enum"
    }

    /// Returns whether this program declares that it drops a field of `writer`.
    pub(super) fn declares(&self, writer: &Self, field: Field) -> bool {
        (self.fragment, self.version, writer.version) == ("Declared", 2, 1)
            && writer.stores.contains(&(field, "x"))
    }
}

impl std::fmt::Display for Program {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} v{} in {}", self.fragment, self.version, self.place)
    }
}

fn versions<P: Place>(fragment: &'static str, place: &'static str) -> [Program; 2] {
    let (stores, alias, fee) = (P::Fragment::STORES, P::Fragment::ALIAS, P::Fragment::FEE);
    let program =
        |version, register| Program { fragment, place, version, register, stores, alias, fee };
    [
        program(1, ShardsBuilder::register::<Value<P, 1>>),
        program(2, ShardsBuilder::register::<Value<P, 2>>),
    ]
}

/// Returns all pairs of programs that have their fragment in the same place.
pub(super) fn edits() -> Vec<[Program; 2]> {
    macro_rules! programs {
        ($($fragment:ident)*) => {[$(
            versions::<Root<$fragment>>(stringify!($fragment), "the root"),
            versions::<Vec<$fragment>>(stringify!($fragment), "a list"),
            versions::<Map<String, $fragment>>(stringify!($fragment), "a map"),
            versions::<Variant<$fragment>>(stringify!($fragment), "a variant"),
        )*]};
    }
    macro_rules! tagged {
        ($($fragment:ident)*) => {[$(
            versions::<Vec<Tagged<$fragment>>>(stringify!($fragment), "a tagged enum"),
        )*]};
    }
    let all = programs!(
        Base Added Removed Declared Renamed Aliased Moved Skipping Derived Unwritten OtherRule
        Flattened FlatRenamed Untagged UntaggedRenamed
    );
    let all = [&all[..], &tagged!(Base Declared Renamed Aliased Skipping)].concat();
    let all = all.as_flattened();
    let pairs = all.iter().flat_map(|old| all.iter().map(|new| [*old, *new]));
    pairs.filter(|[old, new]| old.place == new.place).collect()
}
