//! Lists the commands in the help of a program under headings, which clap cannot do.

use clap::Command;

/// The headings, each with its stock commands in the order in which a new user needs them.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Run nodes",
        &[
            "dev",
            "serve",
            "init-cluster",
            "init-node",
            "config",
            "certs",
            "etcd-gateway",
            "etcd-import",
        ],
    ),
    (
        "Use the data",
        &["kv", "txn", "watch", "import", "export", "events", "lock", "lease", "elect"],
    ),
    ("Operate a cluster", &["status", "member", "access", "namespace", "type", "release", "bench"]),
    ("Protect stored data", &["backup", "restore", "recover", "verify", "rehearse", "driver"]),
    ("After a mistake of the application", &["compare", "repair", "skip"]),
    ("Driver quorum", &["validator", "audit"]),
    ("Get help", &["completions", "man"]),
];

/// Groups the commands in the help. The application's own commands come first.
pub(crate) fn grouped(program: Command, own: &[String]) -> Command {
    let own: Vec<_> = own.iter().map(String::as_str).collect();
    let stock = GROUPS.iter().map(|(heading, names)| {
        (*heading, names.iter().copied().filter(|name| !own.contains(name)).collect())
    });
    let groups = [("Commands", own.clone())].into_iter().chain(stock);
    let list: String = groups.map(|(heading, names)| section(&program, heading, &names)).collect();
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\
         Options of every command:\n{{options}}{{after-help}}"
    ))
}

/// Returns nothing if all these commands are hidden.
fn section(program: &Command, heading: &str, names: &[&str]) -> String {
    let commands = names.iter().filter_map(|name| program.find_subcommand(name));
    let listed = commands.filter(|it| !it.is_hide_set()).map(|it| it.clone().display_order(None));
    // clap aligns and wraps the list of a command that has only these.
    let mut list = Command::new("list")
        .subcommands(listed)
        .disable_help_subcommand(true)
        .help_template("{subcommands}");
    match list.has_subcommands() {
        true => format!("{heading}:\n{}\n", list.render_help()),
        false => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn each_stock_command_is_in_one_group() {
        let stock = Cli::command();
        let shown = stock.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
        let mut shown: Vec<_> = shown.collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, shown);
    }
}
