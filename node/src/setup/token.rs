//! `quorate certs new-token`: makes a token, of which the nodes get only a hash.

use data_encoding::HEXLOWER;
use quorate::ClusterId;
use quorate::frame::SessionId;
use quorate::setup::files::lock;
use quorate::tls::Subject;
use quorate_transport_quic::sha256_hex;
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::setup::arguments::NewTokenArgs;
use crate::setup::files::{read_if_present, replace_secret};
use crate::terminal::output::print_as;
use crate::terminal::stderr::eprint_line;

pub(crate) fn run(
    NewTokenArgs { name, tokens }: &NewTokenArgs,
    output: Output,
) -> Result<Exit, Failure> {
    // Tokens and certificates name the same principals.
    Subject::client(ClusterId::new([0; 16]), name).map_err(Failure::usage)?;
    let half =
        || SessionId::random().map(|it| HEXLOWER.encode(&it.bytes())).map_err(Failure::service);
    let token = half()? + &half()?;
    let _lock = lock(&tokens.with_file_name(""));
    let earlier: String = read_if_present(tokens)?.lines().flat_map(|line| [line, "\n"]).collect();
    let lines = earlier.trim_start_matches('\u{feff}').lines().map(str::trim);
    let mut entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    if entries.any(|line| line.split_whitespace().count() != 2) {
        return Err(Failure::file(
            tokens,
            &"it has lines other than `NAME TOKEN`; name the tokens file",
        ));
    }
    let text = format!("{earlier}{name} sha256:{}\n", sha256_hex(token.as_bytes()));
    #[cfg(feature = "http")]
    quorate_http::check_tokens(tokens, &text)
        .map_err(|it| Failure::usage(format!("no token is added: {it}")))?;
    replace_secret(tokens, &text)?;
    print_as(output, || json!({ "name": name, "token": token }), || token.clone())?;
    eprint_line(&format!(
        "copy {} to each node, which loads it within seconds\n",
        tokens.display()
    ));
    Ok(Exit::Done)
}
