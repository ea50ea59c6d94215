//! The files of the web console. The build script bundles `web/` with npm and embeds the result.
//!
//! If Node.js is missing or too old, or if npm fails, the pages explain what to install, and [`BUILD_ERROR`] has the
//! cause. Setting `OVERLAY_REQUIRE_CONSOLE` during the build makes that an error instead.
//!
//! Only the command line depends on this crate. It passes the files to the node, so an edit of `web/` does not compile
//! the node again.
//!
//! # Example
//!
//! ```
//! assert!(overlay_console::FILES.iter().any(|(path, _)| *path == "/"));
//! ```

/// The URL path and the gzip-compressed content of each file. The console is `/`, the page of a published table is
/// `/public`, and the script that reports include is `/report.js`. The other files are in `/assets/`.
pub static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The reason why this build has no console, or `None` if it has one.
pub static BUILD_ERROR: Option<&str> = option_env!("OVERLAY_CONSOLE_ERROR");
