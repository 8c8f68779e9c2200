//! The upgrade simulation accepts correct changes of a type, and detects faulty ones.

use quorate_shard::state::{Context, Emits, Migration, Replicated};
use quorate_sim::{Driver, Simulation};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Old {
    due: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum OldCommand {
    Order { price: u64, size: OldSize },
}

#[derive(Debug, Serialize, Deserialize)]
enum OldSize {
    Small,
}

impl Replicated for Old {
    const NAME: &str = "bill";
    type Command = OldCommand;
    type Reply = String;

    fn apply(&mut self, OldCommand::Order { price, .. }: OldCommand, context: &Context) -> String {
        context.emit::<Self>(&OldReceipt { price }).unwrap();
        self.due += price;
        "thanks".into()
    }
}

#[derive(Serialize, Deserialize)]
struct OldReceipt {
    price: u64,
}

impl Emits for Old {
    type Effect = OldReceipt;
}

const CORRECT: u8 = 0;
const REWORDED: u8 = 1;
const EARLY_RULE: u8 = 2;
const EARLY_FIELD: u8 = 3;
const NO_MIGRATION: u8 = 4;
const HIDDEN_VARIANT: u8 = 5;
const UNSKIPPED_FIELD: u8 = 6;

#[derive(Serialize, Deserialize)]
struct Receipt<const KIND: u8> {
    price: u64,
    #[serde(default, skip_serializing_if = "is_skipped::<KIND>")]
    fee: u64,
}

const fn is_skipped<const KIND: u8>(fee: &u64) -> bool {
    *fee == 0 && KIND != UNSKIPPED_FIELD
}

impl<const KIND: u8> Emits for New<KIND> {
    type Effect = Receipt<KIND>;
}

#[derive(Debug, Serialize, Deserialize)]
struct New<const KIND: u8> {
    due: u64,
    #[serde(default)]
    credit: u64,
}

/// This differs from serde's default, which stored values get.
impl<const KIND: u8> Default for New<KIND> {
    fn default() -> Self {
        Self { due: 0, credit: 5 }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Command {
    Order {
        price: u64,
        size: Size,
        #[serde(default)]
        tip: u64,
    },
    Pay,
}

#[derive(Debug, Serialize, Deserialize)]
enum Size {
    Small,
    Large,
}

impl<const KIND: u8> Replicated for New<KIND> {
    const NAME: &str = "bill";
    const VERSION: u32 = 2;
    const MIGRATIONS: &[Migration<Self>] =
        &[(2, |bill, _| bill.credit = u64::from(KIND != NO_MIGRATION))];
    type Command = Command;
    type Reply = String;

    fn apply(&mut self, command: Command, context: &Context) -> String {
        let fee = u64::from(context.version() >= 2 || KIND == EARLY_RULE);
        self.credit += u64::from(KIND == EARLY_FIELD);
        match command {
            Command::Order { price, tip, .. } => {
                context
                    .emit::<Self>(&Receipt { price, fee: (context.version() >= 2).into() })
                    .unwrap();
                self.due += price + tip + fee;
            }
            Command::Pay => self.due = 0,
        }
        if KIND == REWORDED { "thank you" } else { "thanks" }.into()
    }
}

fn upgrade<const KIND: u8>() -> Simulation<New<KIND>> {
    Simulation::<New<KIND>>::new(|random, _| match random.u8(..8) {
        0 => Command::Pay,
        _ => Command::Order {
            price: random.u64(..9),
            size: if KIND == HIDDEN_VARIANT { Size::Large } else { Size::Small },
            tip: random.u64(..2),
        },
    })
    .upgrade_from::<Old>(|random, _| OldCommand::Order {
        price: random.u64(..9),
        size: OldSize::Small,
    })
    .invariant("each bill has credit", |bill| bill.credit > 0)
    .driver(Driver::Local)
    .seeds(0..3)
}

#[test]
fn new_default_field_variant_rule_and_migration_split_no_replicas() {
    let coverage = upgrade::<CORRECT>().try_run().unwrap();
    for name in ["rollbacks", "old backups", "commands refused until the activation"] {
        assert!(coverage.cases().any(|(case, _)| case == name), "{name}");
    }
}

#[test]
fn changes_without_a_version_are_found() {
    for (result, words) in [
        (upgrade::<REWORDED>().try_run(), ["thank you", "VERSION"]),
        (upgrade::<EARLY_RULE>().try_run(), ["due", "VERSION"]),
        (upgrade::<EARLY_FIELD>().try_run(), ["credit", "VERSION"]),
        (upgrade::<NO_MIGRATION>().try_run(), ["each bill has credit", "invariant"]),
        (upgrade::<HIDDEN_VARIANT>().try_run(), ["Large", "unknown variant"]),
        (upgrade::<UNSKIPPED_FIELD>().try_run(), ["\"fee\": 0", "skip_serializing_if"]),
    ] {
        let report = result.unwrap_err().to_string();
        assert!(words.iter().all(|word| report.contains(word)), "{report}");
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Sale<Price> {
    #[serde(flatten)]
    price: Price,
}

#[derive(Debug, Serialize, Deserialize)]
struct Gross {
    amount: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct Discounted {
    amount: u64,
    #[serde(default)]
    discount: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct OldTill(u64);

impl Replicated for OldTill {
    const NAME: &str = "till";
    type Command = Sale<Gross>;
    type Reply = ();

    fn apply(&mut self, Sale { price }: Self::Command, _: &Context) {
        self.0 += price.amount;
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Till<const VERSION: u32>(u64);

impl<const VERSION: u32> Replicated for Till<VERSION> {
    const NAME: &str = "till";
    const VERSION: u32 = VERSION;
    type Command = Sale<Discounted>;
    type Reply = ();

    fn apply(&mut self, Sale { price }: Self::Command, _: &Context) {
        self.0 += price.amount - price.discount;
    }
}

fn hidden_field<const VERSION: u32>() -> Simulation<Till<VERSION>> {
    Simulation::new(|random, _| Sale { price: Discounted { amount: 9, discount: random.u64(..2) } })
        .upgrade_from::<OldTill>(|_, _| Sale { price: Gross { amount: 9 } })
        .driver(Driver::Local)
        .seeds(0..3)
}

#[test]
fn new_field_that_serde_hides_needs_a_version() {
    let report = hidden_field::<1>().try_run().unwrap_err().to_string();
    assert!(report.contains("discount: 1") && report.contains("raise `VERSION`"), "{report}");
    hidden_field::<2>().run();
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum OldPayment {
    Cash,
    #[serde(other)]
    Other,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Payment {
    Cash,
    Card,
    #[serde(other)]
    Other,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct OldPayments(u64);

impl Replicated for OldPayments {
    const NAME: &str = "payments";
    type Command = OldPayment;
    type Reply = ();

    fn apply(&mut self, payment: OldPayment, _: &Context) {
        self.0 += u64::from(!matches!(payment, OldPayment::Other));
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Payments<const SINCE: u32>(u64);

impl<const SINCE: u32> Replicated for Payments<SINCE> {
    const NAME: &str = "payments";
    const VERSION: u32 = 2;
    type Command = Payment;
    type Reply = ();

    fn since(payment: &Payment) -> u32 {
        if matches!(payment, Payment::Card) { SINCE } else { 1 }
    }

    fn apply(&mut self, payment: Payment, _: &Context) {
        self.0 += u64::from(!matches!(payment, Payment::Other));
    }
}

fn new_variant<const SINCE: u32>() -> Simulation<Payments<SINCE>> {
    let simulation =
        Simulation::new(|_, _| Payment::Card).upgrade_from::<OldPayments>(|_, _| OldPayment::Cash);
    simulation.driver(Driver::Local).seeds(0..3)
}

#[test]
fn new_variant_that_the_old_program_takes_for_another_needs_a_declaration() {
    let report = new_variant::<1>().try_run().unwrap_err().to_string();
    assert!(
        report.contains("a node that was upgraded later") && report.contains("`since`"),
        "{report}"
    );
    new_variant::<2>().run();
}
