//! The conversations of the services for https, web sites, functions and the web console.

pub mod certificates;
pub mod clients;
pub mod functions;
pub mod handshakes;
pub mod issuer;
pub mod passage;
pub mod self_service;
pub mod signed;
pub mod site_login;
