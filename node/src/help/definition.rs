//! The command line of a program: the stock commands under its name, and its own commands.

use clap::{Command, CommandFactory as _};

use crate::cli::Cli;
use crate::help::command_list::grouped;
use crate::machine::Machine;
use crate::program::STOCK;

/// The commands that need the standard state machine.
const NEED_SHARDS: [&str; 11] = [
    "import",
    "export",
    "kv",
    "watch",
    "txn",
    "events",
    "lock",
    "lease",
    "elect",
    "namespace",
    "bench",
];

/// The commands that need the standard state machine or a database.
const NEED_GUARDS: [&str; 2] = ["access", "type"];

/// Adds the stock options and commands to `own`, which has the commands of an application.
///
/// An own command replaces a stock command of the same name, so that a new stock command breaks no
/// application.
///
/// # Panics
///
/// Panics if an own argument has the name of an option of every command. clap would mix them up.
pub(crate) fn complete(own: Command, machine: &Machine) -> Command {
    let has_shards = matches!(machine, Machine::Shards(_));
    let has_guards = has_shards || machine.has_guards();
    let (stock, name) = (Cli::command(), own.get_name().to_owned());
    own.get_subcommands().for_each(|command| assert_distinct_arguments(command, &stock));
    let inherited: Vec<_> = stock
        .get_subcommands()
        .filter(|command| own.find_subcommand(command.get_name()).is_none())
        .map(|command| {
            let is_useless = !has_shards && NEED_SHARDS.contains(&command.get_name())
                || !has_guards && NEED_GUARDS.contains(&command.get_name());
            // Without an order of its own, a command is listed after those that were added before.
            let command = renamed(command.clone(), &name).display_order(None);
            if is_useless { command.hide(true) } else { command }
        })
        .collect();
    let about = own.get_about().or_else(|| stock.get_about().filter(|_| name == STOCK)).cloned();
    let own_names: Vec<_> = own.get_subcommands().map(|it| it.get_name().to_owned()).collect();
    let program = own
        .about(about.unwrap_or_default())
        .args(stock.get_arguments())
        .subcommands(inherited)
        .after_help(stock.get_after_help().cloned().unwrap_or_default())
        .propagate_version(true)
        .subcommand_required(true)
        .arg_required_else_help(true);
    grouped(program, &own_names)
}

fn assert_distinct_arguments(command: &Command, stock: &Command) {
    for argument in command.get_arguments() {
        assert!(
            stock.get_arguments().all(|global| global.get_id() != argument.get_id()),
            "argument `{}` of command `{}` has the name of an option of every command; rename it",
            argument.get_id(),
            command.get_name()
        );
    }
    command.get_subcommands().for_each(|command| assert_distinct_arguments(command, stock));
}

/// Makes the examples in the help of `command` and of its subcommands begin with `name`.
fn renamed(mut command: Command, name: &str) -> Command {
    if let Some(help) = command.get_after_help().map(ToString::to_string) {
        let help = help.replace("  quorate ", &format!("  {name} "));
        command = command.after_help(help.replace("`quorate ", &format!("`{name} ")));
    }
    command.mut_subcommands(|command| renamed(command, name))
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn with(command: Command) -> Command {
        complete(Command::new("taxi").version("1").subcommand(command), &Machine::default())
    }

    #[test]
    fn help_lists_own_commands_first_and_once() {
        let help = with(Command::new("watch").about("own")).render_help().to_string();
        let at = |text| help.find(text).unwrap_or_else(|| panic!("no {text} in {help}"));
        assert!(at("Commands:\n  watch  own\n") < at("Run nodes:\n  dev "), "{help}");
        assert!(at("  serve ") < at("  kv ") && at("  man ") < at("--config"), "{help}");
        assert_eq!(help.matches("\n  watch ").count(), 1, "{help}");
    }

    #[test]
    fn own_command_replaces_the_stock_one() {
        let definition = with(Command::new("watch").about("own"));
        let about = definition.find_subcommand("watch").unwrap().get_about();
        assert_eq!(about.unwrap().to_string(), "own");
        definition.debug_assert();
    }

    #[test]
    #[should_panic = "argument `driver` of command `hire`"]
    fn argument_with_the_name_of_a_global_option_is_refused() {
        with(Command::new("hire").arg(Arg::new("driver")));
    }

    #[test]
    fn low_level_machine_hides_the_commands_of_the_store() {
        let store = || Box::new(quorate::Shards::builder().build().0) as _;
        let wrapper =
            complete(Command::new("ledger"), &Machine::Custom(std::sync::Arc::new(store)));
        assert!(!wrapper.find_subcommand("access").unwrap().is_hide_set());

        let machine = Machine::Custom(std::sync::Arc::new(|| Box::new(quorate::Stateless) as _));
        let definition = complete(Command::new("ledger").version("1"), &machine);
        let is_hidden = |name| definition.find_subcommand(name).unwrap().is_hide_set();
        assert!(NEED_SHARDS.into_iter().chain(NEED_GUARDS).all(is_hidden) && !is_hidden("backup"));
    }
}
