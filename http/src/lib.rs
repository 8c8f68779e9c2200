//! The HTTP server of a quorate node.
