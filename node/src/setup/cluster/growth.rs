//! Checks whether `init-cluster --from` can grow a cluster from a data directory.

use std::path::Path;

use quorate::Config;
use quorate::builtin::DataDirInfo;
use quorate_storage::shell_word;

use crate::exit::Failure;
use crate::machine::Machine;
use crate::nodes::address::NodeAt;
use crate::nodes::stored;
use crate::plug_ins;
use crate::setup::founding::QUORUM;
use crate::terminal::stderr::eprint_line;

/// Refuses a directory whose node could not add the other nodes on its own.
pub(super) fn check(
    directory: &Path,
    dir_info: &DataDirInfo,
    nodes: &[NodeAt],
    driver: &str,
    machine: &Machine,
) -> Result<(), Failure> {
    let (shown, node) = (directory.display(), dir_info.node);
    let to_local = format!("quorate driver switch --to local --data-dir {}", shell_word(directory));
    if dir_info.driver == "local" {
        return Ok(());
    }
    if dir_info.driver == QUORUM {
        return Err(Failure::usage(format!(
            "{shown} belongs to a validator, and a new configuration would lack its genesis and \
             key; add nodes to its cluster with `quorate init-node`, or first run `{to_local}` \
             with the node's current --config"
        )));
    }
    let mut config = stored::complete(&Config::in_dir(directory))?;
    // As in the new configuration. Otherwise a node that never joined would found a group alone.
    config.node.founders = nodes.iter().map(|at| at.node.number()).collect();
    let groups = match plug_ins::drivers().verify(&config, Some(&machine.offline(&config))) {
        Ok(groups) => groups,
        Err(error) => {
            // The directory may be sound, but hold an application's own state machine.
            eprint_line(&format!(
                "warning: the printed steps work only if {node} is the only member of its \
                 cluster, which could not be checked: {error}\n"
            ));
            return Ok(());
        }
    };
    for mut group in groups {
        // A driver switch drops the learners. Without one, their numbers would remain taken.
        if dir_info.driver == driver {
            group.members.append(&mut group.learners);
        }
        if group.members.is_empty() {
            return Err(Failure::usage(format!(
                "{shown} holds no data to grow from, because {node} never joined its cluster; use \
                 the directory of a member, or omit --from to found a new cluster"
            )));
        }
        if group.members != [node] {
            let members: Vec<_> = group.members.iter().map(ToString::to_string).collect();
            return Err(Failure::usage(format!(
                "{shown} is one replica of a cluster with the members {}; add nodes to that \
                 cluster with `quorate init-node`. If the other members are lost for good, first \
                 run `{to_local} --from-this-replica`, which loses writes that only they had",
                members.join(", ")
            )));
        }
    }
    Ok(())
}
