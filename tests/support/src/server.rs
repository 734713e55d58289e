//! Launches a server process.
