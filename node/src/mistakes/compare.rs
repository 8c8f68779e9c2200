//! `quorate compare`: compares the values or the databases of all members.

use quorate::error::AdminError;
use quorate::plugin::Backend;
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure, denial};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::terminal::escape::escaped;
use crate::terminal::output::print_as;

pub(crate) async fn run(spec: TargetSpec, within: Within, output: Output) -> Result<Exit, Failure> {
    let target = spec.open_any_existing().await?;
    let result = compare(&*target.backend(), within, output).await;
    target.close(result).await
}

async fn compare(backend: &dyn Backend, within: Within, output: Output) -> Result<Exit, Failure> {
    let mut exit = Exit::Done;
    for group in backend.status().active_groups().map(|status| status.group) {
        let (result, detail) = match backend.admin().compare_state(group, within.time()).await {
            Ok(()) => ("equal", "equal on all members".into()),
            Err(AdminError::Refused { reason }) if denial(&reason).is_none() => {
                ("different", reason)
            }
            Err(AdminError::Unfinished { reason }) => ("not_compared", reason),
            Err(error) => return Err(Failure::service(error)),
        };
        if result != "equal" {
            exit = Exit::Problems;
        }
        let as_json = || json!({ "group": group.number(), "result": result, "detail": detail });
        print_as(output, as_json, || format!("{group}\t{}", escaped(&detail)))?;
    }
    Ok(exit)
}
