//! Addresses of the form `HOST:PORT`. Nothing here resolves a name.

use std::net::Ipv6Addr;

/// The longest name that DNS allows.
const NAME_BYTES_MAX: usize = 253;

/// Why a text is not `HOST:PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe them")]
pub enum AddressError {
    #[error("it has no port")]
    NoPort,
    #[error("its port is not a number from 1 to 65535")]
    InvalidPort,
    #[error("other nodes cannot connect to port 0")]
    PortZero,
    #[error("an IPv6 address must be in brackets")]
    NoBrackets,
    #[error("its host is neither a name nor an IP address")]
    InvalidHost,
}

crate::into_error!(AddressError, Invalid);

/// Returns the host, with its brackets, and the port. The resolver decides if the host is valid.
pub fn split(address: &str) -> Result<(&str, u16), AddressError> {
    let (host, port) = address.rsplit_once(':').ok_or(AddressError::NoPort)?;
    let port = port.parse().map_err(|_| AddressError::InvalidPort)?;
    if host.is_empty() { Err(AddressError::InvalidHost) } else { Ok((host, port)) }
}

/// Like [`split`], for an address that is passed on to other nodes. The host must be a name, an
/// IPv4 address, or an IPv6 address in brackets.
pub fn parse(address: &str) -> Result<(&str, u16), AddressError> {
    let (host, port) = split(address)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte);
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        _ if port == 0 => Err(AddressError::PortZero),
        Some(ip) if ip.parse::<Ipv6Addr>().is_ok() => Ok((host, port)),
        _ if host.len() > NAME_BYTES_MAX || !host.bytes().all(is_plain) => {
            Err(AddressError::InvalidHost)
        }
        _ if host.contains(':') => Err(AddressError::NoBrackets),
        _ => Ok((host, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_accepts_addresses_that_must_not_be_passed_on() {
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for (host, port, error) in [
            ("host", 0, AddressError::PortZero),
            ("::1", 7410, AddressError::NoBrackets),
            ("[fe80::1%2]", 7410, AddressError::InvalidHost),
            ("a:\"b", 7410, AddressError::InvalidHost),
            (&long, 7410, AddressError::InvalidHost),
        ] {
            let address = format!("{host}:{port}");
            assert_eq!((split(&address), parse(&address)), (Ok((host, port)), Err(error)));
        }
    }
}
