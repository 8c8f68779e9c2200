//! Makes each file `COMMIT/NAME.rs` a module of `programs.rs`. The files of its own modules are in
//! `COMMIT/NAME/`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Is appended to a copy of each program, because its `main` is private.
const ENTRY: &str = "
pub fn released_main() -> std::process::ExitCode {
    std::process::Termination::report(main())
}";

fn main() -> io::Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets it"));
    let (mut modules, mut table) = (String::new(), String::new());
    for release in list(Path::new("."))? {
        for source in list(&release)? {
            if source.extension().is_none_or(|ending| ending != "rs") {
                continue;
            }
            let (commit, program) = (stem(&release), stem(&source));
            let module = format!("{program}_{commit}");
            let copy = out.join(&module);
            fs::create_dir_all(&copy)?;
            fs::write(copy.join("mod.rs"), fs::read_to_string(&source)? + ENTRY)?;
            for child in list(&release.join(program))? {
                fs::copy(&child, copy.join(stem(&child)).with_extension("rs"))?;
            }
            modules += &format!("mod {module};\n");
            table += &format!("(\"{commit}-{program}\", {module}::released_main),\n");
        }
    }
    let table = format!("const PROGRAMS: &[(&str, Main)] = &[{table}];");
    fs::write(out.join("modules.rs"), modules + &table)
}

/// Returns the entries of `path`, or none if it is no directory.
fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(Vec::new());
    }
    fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect()
}

fn stem(path: &Path) -> &str {
    path.file_stem().and_then(|stem| stem.to_str()).expect("the names are ASCII")
}
