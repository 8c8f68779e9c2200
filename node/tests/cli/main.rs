//! Integration tests of the `quorate` binary.

mod access;
mod advice;
mod app;
mod bad_input;
mod bank;
mod certificates;
#[path = "../common/mod.rs"]
mod common;
mod connect;
mod custom_machine;
mod database;
mod defaults;
mod deploy;
mod dev;
mod docs;
mod driver_switch;
mod edited_restore;
mod embedding;
mod etcd;
mod events;
mod forming;
mod frame_trace;
mod healing;
#[cfg(feature = "http")]
mod http;
mod import;
mod import_formats;
mod kv;
mod lock;
mod lock_lifetime;
#[cfg(target_os = "linux")]
mod lock_loss;
mod lock_signals;
mod manual;
mod mistakes;
mod namespace;
#[cfg(all(feature = "http", target_os = "linux"))]
mod open_files;
mod output_files;
#[cfg(feature = "http")]
mod plug_ins;
#[cfg(feature = "etcd")]
mod port_certificates;
mod rehearse;
mod renewal;
mod runbooks;
#[cfg(feature = "s3")]
mod s3;
#[cfg(all(feature = "http", target_os = "linux"))]
mod scripts;
mod serve;
mod single_validator;
mod startup;
mod stateless;
mod status;
#[cfg(feature = "http")]
mod task_service;
#[cfg(target_os = "linux")]
mod terminal;
#[cfg(feature = "http")]
mod transport;
mod tutorial;
mod txn;
#[cfg(feature = "http")]
mod typed_config;
#[cfg(feature = "etcd")]
mod unstarted;
mod validators;
mod watch;
mod within;
