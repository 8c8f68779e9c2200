//! `quorate export`: the live keys as lines that `import` reads, in byte order.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use quorate::Kv;
use quorate::kv::{OrgReadOptions, Scan};

use crate::cli::ExportArgs;
use crate::exit::{Exit, Failure};
use crate::kv::read_failure;
use crate::output::output_failure;
use crate::output_file::{Access, OutputFile};
use crate::signals::{Signals, Stop};
use crate::target::TargetSpec;
use crate::within::Within;
use crate::{ndjson, status};

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &ExportArgs,
    within: Within,
) -> Result<Exit, Failure> {
    let target = spec.open_existing().await?;
    let kv = target.kv();
    let options = &OrgReadOptions::default().within(within.time());
    let result = match &arguments.out {
        None => to(kv, options, &mut io::stdout().lock()).await.map_err(Stop::Failed),
        Some(path) => to_file(kv, options, path).await,
    };
    Stop::conclude(&target, result).await
}

async fn to_file(kv: &Kv, options: &OrgReadOptions, path: &Path) -> Result<Exit, Stop> {
    let named = |error: io::Error| Failure::usage(format!("{}: {error}", path.display()));
    let output = OutputFile::create(path, Access::Public).map_err(named)?;
    // Signals are caught to remove the temporary file. A write to a pipe can block, and would
    // delay them forever.
    let mut signals = match output.is_direct() {
        true => Signals::default(),
        false => Signals::terminating().map_err(Failure::service)?,
    };
    let exported = signals.interrupt(to(kv, options, &mut output.file())).await;
    let exit = exported.map_err(Stop::Signalled)??;
    output.commit().map_err(named)?;
    Ok(exit)
}

async fn to(kv: &Kv, options: &OrgReadOptions, out: &mut dyn Write) -> Result<Exit, Failure> {
    let mut out = BufWriter::new(out);
    let mut exit = Exit::Done;
    let mut last: Option<String> = None;
    while let Some(org) = next_org(kv, last.as_deref(), options).await? {
        let mut scan = Scan::all();
        loop {
            let page = kv.scan_org(&org, &scan, options.clone()).await;
            let page = page.map_err(|error| read_failure(kv, error))?;
            for part in &page.parts {
                for entry in &part.entries {
                    let Ok(key) = std::str::from_utf8(&entry.key) else {
                        let key = status::hex(&entry.key);
                        eprintln!("{}: skipped key 0x{key}, which is not UTF-8", part.shard);
                        exit = Exit::Problems;
                        continue;
                    };
                    writeln!(out, "{}", ndjson::canonical(&part.shard, key, &entry.value))
                        .map_err(output_failure)?;
                }
            }
            let Some(next) = page.next else { break };
            scan = scan.after(next);
        }
        last = Some(org);
    }
    out.flush().map_err(output_failure)?;
    Ok(exit)
}

async fn next_org(
    kv: &Kv,
    after: Option<&str>,
    options: &OrgReadOptions,
) -> Result<Option<String>, Failure> {
    let orgs = kv.orgs(after, 1, options.clone()).await;
    Ok(orgs.map_err(|error| read_failure(kv, error))?.pop())
}
