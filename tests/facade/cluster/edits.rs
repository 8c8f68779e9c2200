//! A developer edits a type, and starts the program on its old data.

mod generated;
mod losses;
mod members;
mod results;
mod single;

use quorate::Node;
use quorate::state::{Context, Map, Replicated};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{MINUTE, shard};

trait Part: Default + Clone + Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Default + Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Part for T {}

#[derive(Clone, Serialize, Deserialize)]
struct Mail {
    mail: Option<String>,
}

impl Default for Mail {
    fn default() -> Self {
        Self { mail: Some("ada@acme.example".into()) }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Renamed {
    email: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum Both {
    #[default]
    Add,
    Unused,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum One {
    #[default]
    Add,
}

/// Each command adds a user. The reply is whether that is user number `MARKED`. Version 3 declares
/// the removal of `mail` from users and commands.
#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct Users<
    U: Part = Mail,
    C: Part = Both,
    const V: u32 = 1,
    const MARKED: usize = 0,
    O: Part = Mail,
> {
    all: Map<usize, U>,
    /// Another field of the same name, which stays.
    owner: O,
    commands: std::marker::PhantomData<C>,
}

type Edited<const MARKED: usize> = Users<Mail, Both, 1, MARKED>;

impl<U: Part, C: Part, const V: u32, const MARKED: usize, O: Part> Replicated
    for Users<U, C, V, MARKED, O>
{
    const NAME: &str = "users";
    const VERSION: u32 = V;
    const REMOVED: &[(u32, &str)] = if V > 2 { &[(3, "all.*.mail"), (3, "mail")] } else { &[] };
    type Command = C;
    type Reply = bool;

    fn apply(&mut self, _: C, _: &Context) -> bool {
        self.all.insert(self.all.len(), U::default());
        self.all.len() == MARKED
    }
}

async fn add_users(node: &Node, count: usize) {
    for _ in 0..count {
        node.state::<Users>(&shard()).within(MINUTE).propose(Both::Add).await.unwrap();
    }
}

/// Returns the number of users with an address.
async fn addresses<const MARKED: usize>(node: &Node) -> usize {
    let users = node.state::<Edited<MARKED>>(&shard()).within(MINUTE);
    users.read(|it| it.all.values().filter(|user| user.mail.is_some()).count()).await.unwrap()
}
