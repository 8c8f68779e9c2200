//! `quorate export`: the live keys as lines that `import` reads, in byte order.
//!
//! Each namespace is read at a single revision. The export is not consistent across namespaces.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use data_encoding::HEXLOWER;
use quorate::frame::SessionId;
use quorate::kv::{Entry, OrgPage, OrgReadOptions, PageToken, ReadOptions, Scan};
use quorate::{Kv, ShardKey};
use quorate_services::etcd::protocol::URLS_NAMESPACE;

use crate::cli::ExportArgs;
use crate::exit::{Exit, Failure};
use crate::keys::kv::{page_at, read_failure};
use crate::keys::ndjson;
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::process::signals::{Signals, Stop};
use crate::terminal::output::{Stdout, output_failure};
use crate::terminal::output_file::{Access, OutputFile};
use crate::terminal::progress;
use crate::terminal::stderr::eprint_line;

/// The extensions (services of the store) that cause no warning about omitted data. The data of
/// `kv` is in the export, and users do not expect locks or access rules there.
const NOT_MISSED: [&str; 3] = ["kv", "locks", "rules"];

/// Exports from the data directory or cluster that `spec` names, to standard output or to the file
/// of `--out`. `within` limits how long each read waits.
pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &ExportArgs,
    within: Within,
) -> Result<Exit, Failure> {
    let target = spec.open_existing().await?;
    let kv = target.kv();
    let options = &OrgReadOptions::default().within(within.time());
    let result = match &arguments.out {
        None => to(kv, arguments, options, &mut Stdout::new()).await.map_err(Stop::Failed),
        Some(path) => to_file(kv, arguments, options, path).await,
    };
    Stop::conclude(&target, result).await
}

async fn to_file(
    kv: &Kv,
    arguments: &ExportArgs,
    options: &OrgReadOptions,
    path: &Path,
) -> Result<Exit, Stop> {
    let named = |error: io::Error| Failure::usage(format!("{}: {error}", path.display()));
    let output = OutputFile::create(path, Access::Data).map_err(named)?;
    // Signals are caught to remove the temporary file. A write to a pipe can block, and would
    // delay them forever.
    let mut signals = match output.is_direct() {
        true => Signals::default(),
        false => Signals::terminating().map_err(Failure::service)?,
    };
    let exported = signals.interrupt(to(kv, arguments, options, &mut output.file())).await;
    let exit = exported.map_err(Stop::Signalled)??;
    // The export has run, so a failure here is not a usage error: the file may have changed.
    output.commit().map_err(|error| Failure { exit: Exit::Service, ..named(error) })?;
    Ok(exit)
}

async fn to(
    kv: &Kv,
    arguments: &ExportArgs,
    options: &OrgReadOptions,
    out: &mut dyn Write,
) -> Result<Exit, Failure> {
    let out = BufWriter::new(out as &mut dyn Write);
    let mut export = Export { kv, options, out, keys: 0, expiring: 0, exit: Exit::Done };
    if let Some(shard) = &arguments.namespace {
        export.namespace(shard, Scan::all(), None).await?;
    } else if let Some(org) = &arguments.org {
        export.org(org, Scan::all()).await?;
    } else {
        export.all().await?;
        export.report_hidden().await?;
    }
    export.out.flush().map_err(output_failure)?;
    if !arguments.keys_only {
        export.report_omissions(arguments).await?;
    }
    Ok(export.exit)
}

struct Export<'a> {
    kv: &'a Kv,
    options: &'a OrgReadOptions,
    out: BufWriter<&'a mut dyn Write>,
    keys: usize,
    /// The number of keys with a time to live.
    expiring: usize,
    exit: Exit,
}

impl Export<'_> {
    async fn all(&mut self) -> Result<(), Failure> {
        let mut last: Option<String> = None;
        loop {
            let batch = self.kv.scan_orgs(last.as_deref(), self.options.within).await;
            let batch = batch.map_err(|error| read_failure(self.kv, error))?;
            if batch.is_empty() {
                return Ok(());
            }
            for (org, page) in batch {
                if let Some(rest) = self.write_page(page).await? {
                    self.org(&org, rest).await?;
                }
                last = Some(org);
            }
        }
    }

    async fn org(&mut self, org: &str, mut scan: Scan) -> Result<(), Failure> {
        loop {
            let page = self.kv.scan_org(org, &scan, self.options.clone()).await;
            let page = page.map_err(|error| read_failure(self.kv, error))?;
            let Some(rest) = self.write_page(page).await? else { return Ok(()) };
            scan = rest;
        }
    }

    /// Writes a page of an organisation's keys. If the page ends inside a namespace, also writes
    /// the rest of that namespace, at the same revision. Returns the scan for the organisation's
    /// next page, if there is one.
    async fn write_page(&mut self, page: OrgPage) -> Result<Option<Scan>, Failure> {
        page.parts.iter().try_for_each(|part| self.write(&part.shard, &part.entries))?;
        let Some(mut next) = page.next else { return Ok(None) };
        // A page has one part for each namespace, and the last part may be incomplete. The next
        // page could see a later revision, so finish that namespace here, and continue after it.
        if let Some(part) = page.parts.last()
            && let Some(last) = part.entries.last()
        {
            let rest = Scan::all().after(PageToken::new(last.key.clone()));
            self.namespace(&part.shard, rest, Some(part.revision)).await?;
            next = PageToken::after_namespace(&part.shard);
        }
        Ok(Some(Scan::all().after(next)))
    }

    /// Writes the keys of the namespace `shard` that `scan` selects, page by page. All pages are
    /// read at `revision`, or with `None` at the revision of the first page.
    async fn namespace(
        &mut self,
        shard: &ShardKey,
        mut scan: Scan,
        mut revision: Option<u64>,
    ) -> Result<(), Failure> {
        loop {
            let options = ReadOptions::default().within(self.options.within);
            let page = page_at(self.kv, shard, &scan, revision, options).await?;
            self.write(shard, &page.entries)?;
            let Some(next) = page.next else { return Ok(()) };
            (scan, revision) = (scan.after(next), Some(page.revision));
        }
    }

    /// Warns if the client may not read all namespaces. Listings silently omit those that it may
    /// not read, so the export could be incomplete.
    async fn report_hidden(&mut self) -> Result<(), Failure> {
        // Probe by reading from an organisation with a random name. Only a rule for all namespaces
        // can allow that.
        let org = SessionId::random().map_err(Failure::service)?.to_string();
        let shard = ShardKey::new(&org, "any").expect("both names are valid");
        let options = ReadOptions::default().within(self.options.within);
        match self.kv.get(&shard, b"any", options).await {
            Err(error) if error.denial().is_some() => {
                eprint_line(
                    "the export lacks the organisations that this client may not read; give it \
                     the right `read` on `*`, or name an organisation with --org\n",
                );
                self.exit = Exit::Problems;
                Ok(())
            }
            got => got.map(drop).map_err(|error| read_failure(self.kv, error)),
        }
    }

    /// Reports the data that the export format cannot hold, such as events and times to live.
    ///
    /// If there is any, the export ends with exit code 1.
    async fn report_omissions(&mut self, arguments: &ExportArgs) -> Result<(), Failure> {
        let (kv, within) = (self.kv, self.options.within);
        // Ask which extensions (services of the store, such as events) have data in the exported
        // namespaces. Each comes with the number of those namespaces, and the first of them.
        let uses = match &arguments.namespace {
            Some(shard) => kv.extensions_of(shard, within).await,
            None => kv.extensions_in_use(arguments.org.as_deref(), within).await,
        };
        let mut omitted = match uses {
            // The node runs an older version, which lacks this query.
            Err(error) if error.is_unknown_query() => {
                vec!["any events, etcd keys and typed values, which this node cannot count".into()]
            }
            uses => {
                let uses = uses.map_err(|error| read_failure(kv, error))?.into_iter();
                let missed = uses.filter(|(name, it)| {
                    // Members announce their etcd URLs in a namespace of their own. That is not
                    // user data.
                    let is_only_urls = name == "etcd"
                        && it.namespaces == 1
                        && (it.first.org(), it.first.namespace()) == URLS_NAMESPACE;
                    !NOT_MISSED.contains(&&**name) && !is_only_urls
                });
                Vec::from_iter(missed.map(|(name, it)| match it.namespaces - 1 {
                    0 => format!("the data of `{name}` in {}", it.first),
                    more => format!("the data of `{name}` in {} and {more} more", it.first),
                }))
            }
        };
        if self.expiring > 0 {
            omitted.push(format!("the time to live of {} of its keys", self.expiring));
        }
        if !omitted.is_empty() {
            eprint_line(&format!(
                "the export lacks {}. `quorate backup` saves everything; --keys-only accepts an \
                 export of only the keys and values\n",
                omitted.join("; ")
            ));
            self.exit = Exit::Problems;
        }
        Ok(())
    }

    fn write(&mut self, shard: &ShardKey, entries: &[Entry]) -> Result<(), Failure> {
        for entry in entries {
            let Ok(key) = std::str::from_utf8(&entry.key) else {
                let key = HEXLOWER.encode(&entry.key);
                eprint_line(&format!("{shard}: skipped key 0x{key}, which is not UTF-8\n"));
                self.exit = Exit::Problems;
                continue;
            };
            writeln!(self.out, "{}", ndjson::canonical(shard, key, &entry.value))
                .map_err(output_failure)?;
        }
        self.keys += entries.len();
        self.expiring += entries.iter().filter(|it| it.expires.is_some()).count();
        progress::report(format_args!("{} keys, now in {shard}", self.keys));
        Ok(())
    }
}
