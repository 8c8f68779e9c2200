//! The MANIFEST, which names the owner of a data directory and its active data.

use std::collections::BTreeMap;

use super::error::{DataDirError, Hex, disk_error};
use crate::disk::open_if_exists;
use crate::replace::replace_file;
use crate::{Disk, OpenMode};

pub(super) const MANIFEST: &str = "MANIFEST";
const FORMAT: u32 = 2;
/// A directory keeps the first format until its first driver switch.
const FORMAT_UNSWITCHED: u32 = 1;
/// A manifest has only a few lines, so a longer file is invalid.
const MANIFEST_BYTES_MAX: u64 = 4096;
const DRIVER_BYTES_MAX: usize = 64;
const MACHINE_BYTES_MAX: usize = 1024;

/// Identifies the owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id.
    pub cluster: [u8; 16],
    /// The node id.
    pub node: u64,
    /// The driver name: 1 to 64 letters, digits, `-` and `_`.
    pub driver: String,
    /// How many groups there are.
    pub groups: u32,
    /// The names of the state machine's components, joined by `+` in any order.
    ///
    /// At most 1024 bytes, without control characters. Empty if unknown, as in directories that
    /// predate this field.
    pub machine: String,
}

/// Precedes the number of home groups in the last component of the machine's name. As a component,
/// it keeps every program that would look for namespaces in other groups from opening the data.
/// This text is stored, and must not change.
const HOME_GROUPS: &str = "+home groups ";

impl Identity {
    /// Returns this identity with `added` more groups. Its present groups are the home groups.
    #[must_use]
    pub fn with_added_groups(mut self, added: u32) -> Self {
        if added > 0 {
            self.machine = format!("{}{HOME_GROUPS}{}", self.machine, self.groups);
            self.groups += added;
        }
        self
    }

    /// Returns how many of the groups existed at the first start.
    pub fn home_groups(&self) -> u32 {
        let stored = self.machine.rsplit_once(HOME_GROUPS).and_then(|(_, it)| it.parse().ok());
        stored.map_or(self.groups, |home: u32| home.min(self.groups))
    }

    /// Returns the identity to record when a node with the identity `self` opens a directory that
    /// has recorded `stored`.
    ///
    /// It has the same replicated types, because older releases demand each of them.
    pub(super) fn following(&self, stored: &Self) -> Self {
        let own = self.components().filter(|word| !is_type(word) || stored.has(word));
        let missing = stored.components().filter(|word| is_type(word) && !self.has(word));
        Self { machine: own.chain(missing).collect::<Vec<_>>().join("+"), ..self.clone() }
    }

    /// Returns whether the state machine has every component of the one named `machine`, except for
    /// its replicated types. Only the values and the commands of a type need it.
    pub fn reads_state_of(&self, machine: &str) -> bool {
        machine.is_empty() || machine.split('+').all(|word| is_type(word) || self.has(word))
    }

    fn components(&self) -> impl Iterator<Item = &str> {
        self.machine.split('+')
    }

    fn has(&self, component: &str) -> bool {
        self.components().any(|own| own == component)
    }
}

fn is_type(component: &str) -> bool {
    component.starts_with("type:")
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) identity: Identity,
    pub(super) store: [u8; 16],
    pub(super) has_log: bool,
    /// The number of driver switches, which determines the path of the data.
    pub(super) switched: u32,
}

impl Manifest {
    /// Checks that the directory belongs to `wanted`, which may have more groups if `may_grow`.
    pub(super) fn check(&self, wanted: &Identity, may_grow: bool) -> Result<(), DataDirError> {
        let found = &self.identity;
        if found.cluster != wanted.cluster {
            let (found, wanted) = (Hex(found.cluster), Hex(wanted.cluster));
            return Err(DataDirError::OtherCluster { found, wanted });
        }
        if found.node != wanted.node {
            return Err(DataDirError::OtherNode { found: found.node, wanted: wanted.node });
        }
        let home = found.home_groups();
        if home != wanted.home_groups() {
            return Err(DataDirError::OtherGroups { found: home, wanted: wanted.home_groups() });
        }
        if found.groups > wanted.groups || found.groups < wanted.groups && !may_grow {
            let (found, wanted) = (found.groups - home, wanted.groups - home);
            return Err(DataDirError::OtherAddedGroups { found, wanted });
        }
        if found.driver != wanted.driver {
            let (found, wanted) = (found.driver.clone(), wanted.driver.clone());
            return Err(DataDirError::OtherDriver { found, wanted });
        }
        if !wanted.reads_state_of(&found.machine) {
            let (found, wanted) = (found.machine.clone(), wanted.machine.clone());
            return Err(DataDirError::OtherMachine { found, wanted });
        }
        Ok(())
    }

    fn encode(&self) -> String {
        let Identity { cluster, node, driver, groups, machine } = &self.identity;
        let machine = match machine.as_str() {
            "" => String::new(),
            name => format!("machine = {name}\n"),
        };
        let (format, switched) = match self.switched {
            0 => (FORMAT_UNSWITCHED, String::new()),
            number => (FORMAT, format!("switched = {number}\n")),
        };
        // This text is stored and parsed, and must not change.
        let text = format!(
            "quorate data directory\nformat = {format}\ncluster = {}\nnode = {node}\n\
             driver = {driver}\ngroups = {groups}\n{machine}store = {}\nlog = {}\n{switched}",
            Hex(*cluster),
            Hex(self.store),
            if self.has_log { "present" } else { "new" },
        );
        let crc = crc32fast::hash(text.as_bytes());
        format!("{text}crc = {crc:08x}\n")
    }

    pub(super) fn decode(text: &str) -> Result<Self, DataDirError> {
        let damaged = |what: &str| DataDirError::Damaged { what: what.to_owned() };
        let (body, crc) = text
            .strip_suffix('\n')
            .and_then(|text| text.rsplit_once('\n'))
            .and_then(|(body, last)| Some((body, last.strip_prefix("crc = ")?)))
            .ok_or_else(|| damaged("it has no checksum"))?;
        let body = &text[..=body.len()];
        if u32::from_str_radix(crc, 16).ok() != Some(crc32fast::hash(body.as_bytes())) {
            return Err(damaged("its checksum is wrong"));
        }
        let mut lines = body.lines();
        if lines.next() != Some("quorate data directory") {
            return Err(damaged("it is not a quorate manifest"));
        }
        let fields: BTreeMap<&str, &str> =
            lines.filter_map(|line| line.split_once(" = ")).collect();
        let field = |name: &str| {
            fields.get(name).copied().ok_or_else(|| damaged(&format!("it has no `{name}` field")))
        };
        let wrong = |name: &str| damaged(&format!("its `{name}` field is invalid"));
        // Check the format first: a later format may give the other fields new meanings.
        let format: u32 = field("format")?.parse().map_err(|_| wrong("format"))?;
        if !(FORMAT_UNSWITCHED..=FORMAT).contains(&format) {
            return Err(DataDirError::Newer { format, known: FORMAT });
        }
        let id = |name: &str| parse_hex(field(name)?).ok_or_else(|| wrong(name));
        let driver = field("driver")?.to_owned();
        if !is_driver_name(&driver) {
            return Err(wrong("driver"));
        }
        let identity = Identity {
            cluster: id("cluster")?,
            node: field("node")?.parse().map_err(|_| wrong("node"))?,
            driver,
            groups: field("groups")?.parse().map_err(|_| wrong("groups"))?,
            machine: fields.get("machine").copied().unwrap_or_default().to_owned(),
        };
        let switched = match format {
            FORMAT_UNSWITCHED => 0,
            _ => field("switched")?.parse().map_err(|_| wrong("switched"))?,
        };
        let (store, has_log) = (id("store")?, field("log")? == "present");
        Ok(Self { identity, store, has_log, switched })
    }
}

pub(super) fn read_manifest(disk: &dyn Disk) -> Result<Option<Manifest>, DataDirError> {
    let file = open_if_exists(disk, MANIFEST, OpenMode::Read);
    let Some(file) = file.map_err(disk_error("open its MANIFEST"))? else { return Ok(None) };
    let len = file.len().map_err(disk_error("read its MANIFEST"))?;
    if len > MANIFEST_BYTES_MAX {
        return Err(DataDirError::Damaged { what: format!("it is too large: {len} bytes") });
    }
    let mut bytes = vec![0; len as usize];
    file.read_at(0, &mut bytes).map_err(disk_error("read its MANIFEST"))?;
    let text = String::from_utf8(bytes)
        .map_err(|_| DataDirError::Damaged { what: "it is not text".to_owned() })?;
    Manifest::decode(&text).map(Some)
}

/// Replaces the manifest: after a crash there is the old one or the new one.
pub(super) fn write_manifest(disk: &dyn Disk, manifest: &Manifest) -> Result<(), DataDirError> {
    replace_file(disk, MANIFEST, manifest.encode().as_bytes())
        .map_err(disk_error("write its MANIFEST"))
}

fn parse_hex(text: &str) -> Option<[u8; 16]> {
    u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32).map(u128::to_be_bytes)
}

pub(super) fn is_driver_name(name: &str) -> bool {
    (1..=DRIVER_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

pub(super) fn is_machine_name(name: &str) -> bool {
    name.len() <= MACHINE_BYTES_MAX && !name.contains(char::is_control)
}
